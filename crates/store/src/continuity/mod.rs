//! The storage behind rewind detection and carry-over. The node crate decides how it is used.
//!
//! A process remembers what it acknowledged as [`AcknowledgedEventPosition`]s, and its [`ContinuityGate`] closes when the database lacks
//! one. A [`ContinuityLedger`] keeps the marks and a copy of all restrictions, such as key revocations, outside the
//! database. After a loss, they reach the database through the [`inbox`], and a new [`ContinuityEpoch`] begins.

mod entries;
pub mod epochs;
mod gate;
pub mod inbox;
mod lasting;
pub mod late_losses;
mod ledger;
pub mod marks;
mod server;

use std::sync::Arc;

pub use self::entries::{CarryOverTable, ContinuityEntry, RestoreRule};
pub use self::epochs::ContinuityEpoch;
pub use self::gate::ContinuityGate;
pub use self::lasting::LastingChange;
pub use self::ledger::ContinuityLedger;
pub use self::marks::AcknowledgedEventPosition;
pub(crate) use self::server::AWAIT_STANDBY;
pub use self::server::{
    DatabaseServerState, EpochLock, ReplicationStatus, ServerIdentity, Timeline, await_standby, lock_epochs,
    replication_status, server_state, timeline,
};
use crate::{ChangeKind, Engine, EventLogStore};

/// The schema version that introduced the continuity tables.
pub const CONTINUITY_SINCE: i64 = 90;

/// The change counter that is raised when an epoch begins after a data loss. A process that started
/// before the counter was raised cannot append.
pub const FENCE: ChangeKind = ChangeKind::new("rewinds");

impl Engine {
    /// This process's gate.
    pub fn continuity(&self) -> &ContinuityGate {
        match self {
            Self::Sqlite(store) => &store.continuity,
            Self::Postgres(store) => &store.continuity,
        }
    }

    /// A view of the store that also works while the gate is closed. It MUST NOT be used to append or to serve tenants' data.
    pub fn bypassing_gate(&self) -> Arc<dyn EventLogStore> {
        match self {
            Self::Sqlite(store) => Arc::new(store.bypassing_gate()),
            Self::Postgres(store) => Arc::new(store.bypassing_gate()),
        }
    }
}
