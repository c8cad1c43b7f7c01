//! The cluster's own replicated state: members, sessions, unfinished commands and the registry.
//!
//! It is a pure function of the log, and reads no clock. It turns entries into the inputs of the state
//! machine, and rejects duplicates, gaps and the commands of ended sessions.

mod rows;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use bowline_runtime::PlantedDefect;
use bytes::Bytes;
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

pub(crate) use self::rows::ClusterStateRow;
use crate::registry::REGISTRY_BYTES_MAX;
use crate::types::{
    AdminChange, ClusterCommand, ClusterCommandOutcome, LogId, MemberId, Membership, ProposalChunk,
    RaftLogEntry, TimestampedCommand,
};
use crate::{HostStatus, RegistryEntry, RegistryWriteCondition, SessionId};

const RETIRED_MAX: usize = 4_096;
const OUTCOMES_MAX: usize = 1_024;
/// A backward time step smaller than this is ignored, and the log's time stays the same. A larger step is
/// treated as the correction of a wrong clock.
const TIME_STEP_MICROS_MIN: i64 = 5_000_000;

pub(crate) type MemberHostMap = BTreeMap<String, MemberHostRecord>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberHostRecord {
    pub(crate) id: MemberId,
    pub(crate) is_voter: bool,
    pub(crate) is_cordoned: bool,
    pub(crate) is_isolated: bool,
    pub(crate) session: Option<MemberSession>,
    /// The log index at which the member's latest session began, even if that session has ended.
    pub(crate) began: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberSession {
    pub(crate) id: SessionId,
    /// Lets the process that requested the session recognize it.
    pub(crate) nonce: u64,
    pub(crate) lease_ms: u64,
    pub(crate) renewal: u64,
    pub(crate) next_serial: u64,
    pub(crate) is_draining: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum StateEffect {
    Command { session: SessionId, payload: Bytes },
    Hosts { resigned: Option<SessionId> },
    Checkpoint(u64),
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ReplicatedClusterState {
    pub(crate) cluster_id: String,
    pub(crate) applied: Option<LogId>,
    pub(crate) time_micros: i64,
    pub(crate) membership: Membership,
    pub(crate) hosts: MemberHostMap,
    pub(crate) retired: VecDeque<MemberId>,
    /// The log's storage level; 0 if it has none recorded.
    pub(crate) storage_level: u32,
    pub(crate) registry: BTreeMap<String, RegistryEntry>,
    registry_bytes: usize,
    /// The chunks of unfinished commands, by session and serial.
    chunks: BTreeMap<(SessionId, u64), Bytes>,
    outcomes: VecDeque<(u64, ClusterCommandOutcome)>,
    /// The rows that differ from the stored ones.
    pub(crate) changed: BTreeSet<ClusterStateRow>,
}

impl ReplicatedClusterState {
    pub(crate) fn raise_level(&mut self, level: u32) {
        self.storage_level = self.storage_level.max(level);
        self.changed.insert(ClusterStateRow::Level);
    }
    pub(crate) fn apply(
        &mut self,
        entry: RaftLogEntry,
        effects: &mut Vec<StateEffect>,
    ) -> ClusterCommandOutcome {
        self.applied = Some(entry.log_id);
        self.changed.insert(ClusterStateRow::Progress);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                self.set_membership(Membership::new(self.applied, members), effects)
            }
            EntryPayload::Normal(TimestampedCommand { time_micros, command }) => {
                let ignored = self.time_micros.saturating_sub(TIME_STEP_MICROS_MIN)..self.time_micros;
                self.time_micros =
                    time_micros.filter(|time| !ignored.contains(time)).unwrap_or(self.time_micros);
                return self.execute(command, effects).unwrap_or(ClusterCommandOutcome::Ignored);
            }
        }
        ClusterCommandOutcome::Applied(self.index())
    }

    pub(crate) fn index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }

    pub(crate) fn host_statuses(&self) -> Vec<HostStatus> {
        let status = |(name, host): (&String, &MemberHostRecord)| HostStatus {
            name: name.clone(),
            session: host.session.map(|session| session.id),
            is_cordoned: host.is_cordoned
                || host.is_isolated
                || host.session.is_some_and(|session| session.is_draining),
        };
        self.hosts.iter().map(status).collect()
    }

    /// Executes a committed command. Returns `None` if the command changes nothing.
    fn execute(
        &mut self,
        command: ClusterCommand,
        effects: &mut Vec<StateEffect>,
    ) -> Option<ClusterCommandOutcome> {
        let index = self.index();
        let mut resigned = None;
        match command {
            ClusterCommand::Begin { member, nonce, after, lease_ms } => {
                let host = self.hosts.values_mut().find(|host| host.id == member)?;
                if host.is_isolated
                    || host.began > after
                    || host.session.is_some_and(|session| session.nonce == nonce)
                {
                    return None;
                }
                host.began = index;
                host.session = Some(MemberSession {
                    id: SessionId(index),
                    nonce,
                    lease_ms,
                    renewal: 0,
                    next_serial: 0,
                    is_draining: false,
                });
            }
            ClusterCommand::Expire { session, renewal } => {
                self.session(session)?.take_if(|session| session.renewal == renewal)?;
            }
            ClusterCommand::Drain { session } => {
                self.session(session)?.as_mut().filter(|session| !session.is_draining)?.is_draining = true;
            }
            ClusterCommand::Resign { session } => resigned = Some(self.session(session)?.take()?.id),
            ClusterCommand::Renew { session, renewal } => {
                self.session(session)?.as_mut().filter(|session| session.renewal < renewal)?.renewal =
                    renewal;
                return Some(ClusterCommandOutcome::Applied(index));
            }
            ClusterCommand::Propose { session, serial, chunks } => {
                let numbered = (serial..=u64::MAX).zip(chunks);
                effects.extend(numbered.filter_map(|(serial, chunk)| self.add_chunk(session, serial, chunk)));
                return Some(ClusterCommandOutcome::Applied(index));
            }
            ClusterCommand::Change { request, change } => {
                return Some(self.apply_change_once(request, change, effects));
            }
        }
        effects.push(self.hosts_changed(resigned));
        Some(ClusterCommandOutcome::Applied(index))
    }

    fn session(&mut self, id: SessionId) -> Option<&mut Option<MemberSession>> {
        self.hosts
            .values_mut()
            .map(|host| &mut host.session)
            .find(|slot| slot.is_some_and(|session| session.id == id))
    }

    fn add_chunk(&mut self, session: SessionId, serial: u64, chunk: ProposalChunk) -> Option<StateEffect> {
        match self.session(session).and_then(Option::as_mut) {
            Some(current) if current.next_serial == serial => current.next_serial += 1,
            Some(_) if PlantedDefect::NoSerials.is_planted() => {}
            None if PlantedDefect::NoFencing.is_planted() => {}
            _ => return None,
        }
        if !chunk.is_last {
            self.changed.insert(ClusterStateRow::Chunk(session, serial));
            self.chunks.insert((session, serial), chunk.bytes);
            return None;
        }
        let mut parts = self.take_chunks(|owner| owner == session);
        if parts.is_empty() {
            return Some(StateEffect::Command { session, payload: chunk.bytes });
        }
        parts.push(chunk.bytes);
        Some(StateEffect::Command { session, payload: parts.concat().into() })
    }

    fn take_chunks(&mut self, is_selected: impl Fn(SessionId) -> bool) -> Vec<Bytes> {
        let mut parts = Vec::new();
        for ((session, serial), bytes) in self.chunks.extract_if(.., |key, _| is_selected(key.0)) {
            self.changed.insert(ClusterStateRow::Chunk(session, serial));
            parts.push(bytes);
        }
        parts
    }

    /// Discards the unfinished commands of sessions that have ended.
    fn hosts_changed(&mut self, resigned: Option<SessionId>) -> StateEffect {
        let live: Vec<_> = self.hosts.values().filter_map(|host| Some(host.session?.id)).collect();
        self.take_chunks(|session| !live.contains(&session));
        StateEffect::Hosts { resigned }
    }

    /// Cordons and isolation belong to the name, so they survive a rebuild. Sessions belong to the ID.
    fn set_membership(&mut self, membership: Membership, effects: &mut Vec<StateEffect>) {
        let statuses = self.host_statuses();
        let previous = mem::take(&mut self.hosts);
        for (&id, name) in membership.nodes() {
            let host = previous.get(name).copied().unwrap_or_default();
            let is_voter = membership.voter_ids().any(|voter| voter == id);
            let session = if host.id == id { host.session } else { None };
            self.hosts.insert(name.clone(), MemberHostRecord { id, is_voter, session, ..host });
        }
        self.retired
            .extend(previous.values().map(|host| host.id).filter(|id| membership.get_node(id).is_none()));
        self.retired.drain(..self.retired.len().saturating_sub(RETIRED_MAX));
        self.membership = membership;
        self.changed.insert(ClusterStateRow::Membership);
        if statuses != self.host_statuses() {
            effects.push(self.hosts_changed(None));
        }
    }

    fn apply_change_once(
        &mut self,
        request: u64,
        change: AdminChange,
        effects: &mut Vec<StateEffect>,
    ) -> ClusterCommandOutcome {
        if let Some((_, outcome)) = self.outcomes.iter().find(|known| known.0 == request) {
            return *outcome;
        }
        let outcome = self.apply_change(change, effects).unwrap_or(ClusterCommandOutcome::Ignored);
        if self.outcomes.len() == OUTCOMES_MAX {
            self.outcomes.pop_front();
        }
        self.outcomes.push_back((request, outcome));
        self.changed.insert(ClusterStateRow::Outcomes);
        outcome
    }

    fn apply_change(
        &mut self,
        change: AdminChange,
        effects: &mut Vec<StateEffect>,
    ) -> Option<ClusterCommandOutcome> {
        match change {
            AdminChange::Cordon { name, is_cordoned } => self.hosts.get_mut(&name)?.is_cordoned = is_cordoned,
            AdminChange::Isolate { name } => {
                let host = self.hosts.get_mut(&name)?;
                host.is_isolated = true;
                host.session = None;
            }
            AdminChange::Rejoin { name } => {
                let host = self.hosts.get_mut(&name)?;
                host.is_isolated = false;
                host.is_cordoned = false;
            }
            AdminChange::Write { key, value, expected } => {
                return Some(self.write_registry(key, value, expected));
            }
            AdminChange::RaiseLevel(level) => {
                self.raise_level(level);
                return Some(ClusterCommandOutcome::Applied(self.index()));
            }
            AdminChange::Checkpoint(id) => {
                effects.push(StateEffect::Checkpoint(id));
                return Some(ClusterCommandOutcome::Applied(self.index()));
            }
        }
        effects.push(self.hosts_changed(None));
        Some(ClusterCommandOutcome::Applied(self.index()))
    }

    fn write_registry(
        &mut self,
        key: String,
        value: Option<Bytes>,
        expected: RegistryWriteCondition,
    ) -> ClusterCommandOutcome {
        let current = self.registry.get(&key);
        let version = self.index();
        if expected != RegistryWriteCondition::Any
            && expected
                != current.map_or(RegistryWriteCondition::Absent, |entry| {
                    RegistryWriteCondition::Version(entry.version)
                })
        {
            return ClusterCommandOutcome::Ignored;
        }
        let size = |value: Option<&Bytes>| value.map_or(0, |value| key.len() + value.len());
        let bytes = self.registry_bytes - size(current.map(|entry| &entry.value)) + size(value.as_ref());
        if bytes > REGISTRY_BYTES_MAX {
            return ClusterCommandOutcome::Full;
        }
        self.registry_bytes = bytes;
        self.changed.insert(ClusterStateRow::Registry(key.clone()));
        match value {
            Some(value) => self.registry.insert(key, RegistryEntry { version, value }),
            None => self.registry.remove(&key),
        };
        ClusterCommandOutcome::Applied(version)
    }
}
