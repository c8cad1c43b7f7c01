//! Stores the cluster's state as checksummed rows.
//!
//! The progress row is written with every batch and counts the other rows, so a missing row is detected as damage.

use std::collections::BTreeMap;
use std::io;

use sha2::{Digest as _, Sha256};

use super::ReplicatedClusterState;
use crate::codec::{corruption_error, seal, unseal};
use crate::{RegistryEntry, SessionId, TableDigest};

/// The stored name of the storage level's row.
const LEVEL_ROW: &str = "membership/level";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClusterStateRow {
    Progress,
    Membership,
    Outcomes,
    Chunk(SessionId, u64),
    Registry(String),
    Level,
}

impl ReplicatedClusterState {
    pub(crate) fn from_rows(rows: &BTreeMap<String, Vec<u8>>) -> io::Result<Self> {
        let mut state = Self::default();
        let mut row_count = 0;
        for (name, record) in rows {
            match name.split('/').next() {
                _ if name == LEVEL_ROW => state.storage_level = unseal(record)?,
                Some("progress") => {
                    (state.applied, state.time_micros, state.hosts, row_count) = unseal(record)?
                }
                Some("membership") => (state.cluster_id, state.membership, state.retired) = unseal(record)?,
                Some("outcomes") => state.outcomes = unseal(record)?,
                Some("chunk") => {
                    let (key, bytes) = unseal(record)?;
                    state.chunks.insert(key, bytes);
                }
                Some("registry") => {
                    let (key, entry): (String, RegistryEntry) = unseal(record)?;
                    state.registry_bytes += key.len() + entry.value.len();
                    state.registry.insert(key, entry);
                }
                _ => {
                    return Err(corruption_error(format!("the cluster's state has an unknown row `{name}`")));
                }
            }
        }
        if row_count != rows.len() {
            return Err(corruption_error("a row of the cluster's state is missing"));
        }
        Ok(state)
    }

    /// The row's name, and its record unless it is deleted.
    pub(crate) fn encode_row(&self, row: &ClusterStateRow) -> io::Result<(String, Option<Vec<u8>>)> {
        let (name, record) = match row {
            ClusterStateRow::Progress => (
                "progress".to_owned(),
                Some(seal(&(self.applied, self.time_micros, &self.hosts, self.row_count()))),
            ),
            ClusterStateRow::Membership => {
                ("membership".to_owned(), Some(seal(&(&self.cluster_id, &self.membership, &self.retired))))
            }
            ClusterStateRow::Level => {
                (LEVEL_ROW.to_owned(), (self.storage_level > 0).then(|| seal(&self.storage_level)))
            }
            ClusterStateRow::Outcomes => ("outcomes".to_owned(), Some(seal(&self.outcomes))),
            ClusterStateRow::Chunk(session, serial) => (
                format!("chunk/{}/{serial}", session.0),
                self.chunks.get_key_value(&(*session, *serial)).as_ref().map(seal),
            ),
            ClusterStateRow::Registry(key) => {
                (format!("registry/{key}"), self.registry.get_key_value(key).as_ref().map(seal))
            }
        };
        Ok((name, record.transpose()?))
    }

    pub(crate) fn digest(&self) -> io::Result<TableDigest> {
        let chunks = self.chunks.keys().map(|&(session, serial)| ClusterStateRow::Chunk(session, serial));
        let registry = self.registry.keys().cloned().map(ClusterStateRow::Registry);
        let mut hash = Sha256::new();
        for row in [
            ClusterStateRow::Progress,
            ClusterStateRow::Membership,
            ClusterStateRow::Outcomes,
            ClusterStateRow::Level,
        ]
        .into_iter()
        .chain(chunks)
        .chain(registry)
        {
            hash.update(self.encode_row(&row)?.1.unwrap_or_default());
        }
        Ok(TableDigest { rows: self.row_count() as u64, sha256: hex::encode(hash.finalize()) })
    }

    fn row_count(&self) -> usize {
        1 + usize::from(self.membership.log_id().is_some())
            + usize::from(!self.outcomes.is_empty())
            + usize::from(self.storage_level > 0)
            + self.chunks.len()
            + self.registry.len()
    }
}
