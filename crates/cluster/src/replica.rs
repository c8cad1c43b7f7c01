//! What the apply thread shares with the rest of the member.
//!
//! Everything is published after the state machine has applied it, and the applied index last. Whoever has waited for an
//! index therefore sees all of its effects.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicI64, AtomicU32};
use std::sync::{Arc, Mutex, OnceLock};

use tokio::sync::watch;

use crate::events::ClusterEventBuffer;
use crate::session::LocalSession;
use crate::state::MemberHostMap;
use crate::types::MemberId;
use crate::{RegistryEntry, lock};

#[derive(Default)]
pub(crate) struct SharedReplicaState {
    pub(crate) applied: watch::Sender<u64>,
    pub(crate) time_micros: AtomicI64,
    /// The log's storage level; 0 if it has none recorded.
    pub(crate) storage_level: AtomicU32,
    pub(crate) supported_level: u32,
    /// The current members or, while there is no state, the members that were last known.
    pub(crate) hosts: Mutex<MemberHostMap>,
    pub(crate) retired: Mutex<VecDeque<MemberId>>,
    pub(crate) registry: Mutex<BTreeMap<String, RegistryEntry>>,
    pub(crate) registry_index: watch::Sender<u64>,
    pub(crate) session: LocalSession,
    pub(crate) faults: Arc<StorageFaults>,
    pub(crate) events: ClusterEventBuffer,
}

/// The first storage error of each class. The supervisor acts on them.
#[derive(Default)]
pub(crate) struct StorageFaults {
    damage: Mutex<Option<String>>,
    fatal: OnceLock<String>,
}

impl SharedReplicaState {
    pub(crate) fn hosts(&self) -> MemberHostMap {
        lock(&self.hosts).clone()
    }

    pub(crate) fn is_retired(&self, id: MemberId) -> bool {
        lock(&self.retired).contains(&id)
    }

    pub(crate) fn applied_index(&self) -> u64 {
        *self.applied.borrow()
    }

    pub(crate) async fn wait_applied(&self, index: u64) {
        let _ = self.applied.subscribe().wait_for(|applied| *applied >= index).await;
    }
}

impl StorageFaults {
    pub(crate) fn record(&self, error: &io::Error) {
        match error.kind() {
            io::ErrorKind::InvalidData => self.set_damage(error.to_string()),
            _ => self.set_fatal(format!("cluster storage failed: {error}")),
        }
    }

    pub(crate) fn set_damage(&self, problem: String) {
        lock(&self.damage).get_or_insert(problem);
    }

    pub(crate) fn clear_damage(&self) {
        *lock(&self.damage) = None;
    }

    pub(crate) fn set_fatal(&self, problem: String) {
        self.fatal.get_or_init(|| problem);
    }

    pub(crate) fn damage(&self) -> Option<String> {
        lock(&self.damage).clone()
    }

    pub(crate) fn fatal(&self) -> Option<String> {
        self.fatal.get().cloned()
    }

    pub(crate) fn require_none(&self) -> io::Result<()> {
        self.damage().or_else(|| self.fatal()).map_or(Ok(()), |problem| Err(io::Error::other(problem)))
    }
}
