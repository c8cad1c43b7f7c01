//! Stops the owners of damaged records at startup, so that no agent runs as if such a record had never existed.
//!
//! An agent with a damaged record is quarantined. If the owner is unknown, all agents get an emergency stop. Both are written in
//! the transaction that sets the records aside, and last until an operator accepts the loss or restores a backup.

use std::io;

use super::encoding::{Damage, json};
use super::records::Found;
use super::tables::Tables;
use crate::model::AgentState;

/// The damage that a start has found.
#[derive(Default)]
pub(super) struct Damages {
    pub(super) records: Vec<DamagedRecord>,
    /// The error of the file's page checksums.
    pub(super) pages: Option<String>,
}

pub(super) struct DamagedRecord {
    pub(super) table: &'static str,
    pub(super) bytes: Vec<u8>,
    /// The agent's id, if it is stored outside the record.
    owner: Option<u128>,
}

impl Damages {
    /// Whether a record stays in its table, since it could be read. Notes it otherwise.
    pub(super) fn keeps(
        &mut self,
        table: &'static str,
        owner: Option<u128>,
        record: &[u8],
        read: Result<(), Damage>,
    ) -> bool {
        if let Err(problem) = &read {
            tracing::error!(component = "agents", table, %problem, "A damaged record is set aside");
            self.records.push(DamagedRecord { table, bytes: record.to_vec(), owner });
        }
        read.is_ok()
    }

    pub(super) fn count(&self) -> u64 {
        (self.records.len() as u64).max(self.pages.is_some().into())
    }

    /// Stops the owners, both in the file and in `found`.
    pub(super) fn stop_owners(&self, tables: &mut Tables<'_>, found: &mut Found) -> Result<(), redb::Error> {
        let mut stops_all = self.pages.is_some() && self.records.is_empty();
        for DamagedRecord { table, owner, .. } in &self.records {
            let Some(agent) = found.agents.iter_mut().find(|agent| Some(agent.id.uuid().as_u128()) == *owner)
            else {
                stops_all = true;
                continue;
            };
            agent.state = AgentState::Failed;
            agent.reason = Some(format!(
                "a damaged record was removed from its {table}: restore a backup, or resume it to accept the loss"
            ));
            tables
                .agents
                .insert(agent.id.uuid().as_u128(), json(agent).map_err(io::Error::from)?.as_slice())?;
        }
        if stops_all {
            tracing::error!(
                component = "agents",
                problem = self.pages,
                "All agents are stopped because the owner of damaged data is unknown"
            );
            found.switches.agents_stopped = true;
            tables.switches.insert("node", json(&found.switches).map_err(io::Error::from)?.as_slice())?;
        }
        Ok(())
    }
}
