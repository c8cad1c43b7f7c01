//! The leader's duties: it timestamps and appends commands, confirms reads, and expires sessions that are not
//! renewed.
//!
//! Every member records when it applied each renewal, which is after the renewal was sent. A new leader can
//! therefore continue the countdown without comparing clocks. An expiry references the last renewal, so a
//! later renewal in the log cancels it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::ReadPolicy;

use crate::ClusterError;
use crate::engine::ConsensusEngine;
use crate::net::wire::{ClusterResponse, LeaderRequest, PeerReply};
use crate::node::LocalMember;
use crate::supervisor::TICK_INTERVAL;
use crate::types::{CHUNK_BYTES, ClusterCommand, TimestampedCommand};

/// The size limit of a command. Every entry has to fit into an append request.
const COMMAND_BYTES_MAX: usize = 4 * CHUNK_BYTES;
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);

/// How long a session survives without a renewal.
pub(crate) fn expiry_time(lease: Duration) -> Duration {
    lease + lease / 3
}

impl LocalMember {
    pub(crate) async fn handle_as_leader(self: &Arc<Self>, request: LeaderRequest) -> PeerReply {
        let engine =
            self.engine().ok().filter(|engine| self.is_leader(engine)).ok_or(ClusterError::NoQuorum)?;
        let work = async {
            match request {
                LeaderRequest::Submit(command) => self.append(&engine, command).await?,
                LeaderRequest::Commit(command) => return self.append_and_apply(&engine, command).await,
                LeaderRequest::ReadIndex => {
                    let read = engine.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
                    return Ok(ClusterResponse::Index(
                        read.map_err(|_| ClusterError::NoQuorum)?.read_log_id().log_id().index,
                    ));
                }
                LeaderRequest::Admit(applicant) => {
                    return Box::pin(self.add_member(&engine, applicant)).await;
                }
                LeaderRequest::Remove(id) => Box::pin(self.remove_member(&engine, id)).await?,
                LeaderRequest::Isolate(name) => Box::pin(self.isolate_member(&engine, name)).await?,
                LeaderRequest::HandOver { from, to } => {
                    // A retried request that reaches the new leader must not transfer the leadership again.
                    if to.as_ref().map_or(from == self.settings.name, |to| *to != self.settings.name) {
                        Box::pin(self.hand_over_leadership(&engine, to.as_deref())).await?;
                    }
                }
            }
            Ok(ClusterResponse::Done)
        };
        tokio::time::timeout(REQUEST_TIME_MAX, work).await.map_err(interrupted_error)?
    }

    pub(crate) fn is_leader(&self, engine: &ConsensusEngine) -> bool {
        engine.leader(self.settings.election_timeout).as_ref() == Some(&self.settings.name)
    }

    async fn append(&self, engine: &ConsensusEngine, command: ClusterCommand) -> Result<(), ClusterError> {
        engine.raft.client_write_ff(self.timestamp_command(command)?, None).await.map_err(interrupted_error)
    }

    pub(crate) async fn append_and_apply(
        &self,
        engine: &ConsensusEngine,
        command: ClusterCommand,
    ) -> PeerReply {
        let written =
            engine.raft.client_write(self.timestamp_command(command)?).await.map_err(interrupted_error)?;
        Ok(ClusterResponse::Committed(written.log_id.index, written.data))
    }

    fn timestamp_command(&self, command: ClusterCommand) -> Result<TimestampedCommand, ClusterError> {
        if command.size() > COMMAND_BYTES_MAX {
            return Err(ClusterError::Invalid("the command is too large for a log entry".to_owned()));
        }
        Ok(TimestampedCommand { time_micros: self.cluster_time(), command })
    }

    pub(crate) async fn expire_sessions(self: Arc<Self>, engine: Arc<ConsensusEngine>) {
        let grace = self.settings.lease / 3;
        let mut deadlines = BTreeMap::new();
        let mut available_since = Instant::now();
        loop {
            let before = Instant::now();
            tokio::time::sleep(TICK_INTERVAL).await;
            let hosts = self.replica.hosts();
            let now = Instant::now();
            // No session could be renewed during an election or while this process was paused.
            if !self.is_leader(&engine) || now - before > TICK_INTERVAL + grace {
                available_since = now;
            }
            let previous = std::mem::take(&mut deadlines);
            for session in hosts.values().filter_map(|host| host.session) {
                let key = (session.id, session.renewal);
                let mut deadline = previous
                    .get(&key)
                    .copied()
                    .unwrap_or(now + expiry_time(Duration::from_millis(session.lease_ms)));
                if now >= deadline.max(available_since + grace) {
                    let _ = self
                        .append(
                            &engine,
                            ClusterCommand::Expire { session: session.id, renewal: session.renewal },
                        )
                        .await;
                    deadline = now + grace;
                }
                deadlines.insert(key, deadline);
            }
        }
    }
}

/// Builds the error for an interrupted request. `openraft` reports a write as failed when it loses
/// leadership, but the next leader may still commit it.
pub(crate) fn interrupted_error(cause: impl std::fmt::Display) -> ClusterError {
    tracing::debug!(component = "cluster", %cause, "A request to the leader was interrupted");
    ClusterError::OutcomeUnknown("the leader could not confirm the change".to_owned())
}
