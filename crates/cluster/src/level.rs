//! Keeps members of different storage levels apart.
//!
//! A connection begins with the caller's level, and is rejected unless it equals the receiver's. Entries are
//! therefore only replicated within one level. The log also records its level, so that a binary of a lower one
//! cannot start on a member's files.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use crate::engine::ConsensusEngine;
use crate::net::client::DialOptions;
use crate::net::tls::ClusterTlsContext;
use crate::net::wire::{ConnectionLane, HandshakeHello};
use crate::node::LocalMember;
use crate::replica::SharedReplicaState;
use crate::settings::{DEFAULT_PORT, with_port};
use crate::supervisor::TICK_INTERVAL;
use crate::types::{AdminChange, ClusterCommand};
use crate::{AdmissionRejectionReason, Cluster, ClusterError, ClusterSettings, random_id};

/// Returns those of `addresses` at which a node of another storage level is running. It opens no file of the
/// member other than its certificates.
///
/// # Errors
/// The certificates are unusable, or an address is invalid.
pub async fn find_other_levels(
    settings: &ClusterSettings,
    addresses: &[String],
) -> Result<Vec<String>, ClusterError> {
    let tls = ClusterTlsContext::load(&settings.tls, &settings.name).map_err(ClusterError::Invalid)?;
    let mut dials = Vec::new();
    for address in addresses {
        dials.push(DialOptions {
            connector: tls.connector(),
            source: settings.bind.ip(),
            address: with_port(address, DEFAULT_PORT).map_err(ClusterError::Invalid)?,
            storage_level: settings.storage_level,
            hello: HandshakeHello::anonymous(ConnectionLane::Direct),
        });
    }
    let replies = join_all(dials.iter().map(|dial| Box::pin(dial.establish()))).await;
    let rejected = dials.into_iter().zip(replies).filter(|(_, reply)| {
        matches!(reply, Err(ClusterError::Refused(rejection)) if rejection.reason == AdmissionRejectionReason::Version)
    });
    Ok(rejected.map(|(dial, _)| dial.address).collect())
}

impl Cluster {
    /// The log's level in the local replica.
    pub fn storage_level(&self) -> u32 {
        self.node.replica.storage_level.load(Ordering::Relaxed)
    }
}

impl LocalMember {
    /// Runs until the log has this member's level, and raises it when this member is the leader.
    pub(crate) async fn raise_level(self: Arc<Self>, engine: Arc<ConsensusEngine>) {
        let level = self.settings.storage_level;
        while self.replica.storage_level.load(Ordering::Relaxed) < level {
            if self.is_leader(&engine) {
                let change = AdminChange::RaiseLevel(level);
                // After a failure, this member or the next leader tries again.
                let _ = self
                    .append_and_apply(&engine, ClusterCommand::Change { request: random_id(), change })
                    .await;
            }
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    }
}

impl SharedReplicaState {
    /// Fails, without reporting damage, if this node cannot read a state at that level.
    pub(crate) fn check_level(&self, level: u32) -> io::Result<()> {
        if level <= self.supported_level {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the cluster has storage level {level}, and this release has level {}; upgrade this node",
            self.supported_level
        )))
    }
}
