//! The store's errors, with a variant for each case that a caller must distinguish.
//!
//! The variant shows whether the operation may have taken effect, and whether a retry makes sense. An error
//! never contains a credential or a payload.

use bowline_types::{Code, SourceName};

/// An error from a store. Every variant except [`StoreError::OutcomeUnknown`] means that nothing was changed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// The store is unavailable or overloaded; nothing was done, and the same call may succeed later.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// An archive file is unreachable, missing or damaged. Events in the database are not affected.
    #[error("the archive is unavailable: {0}")]
    ArchiveUnavailable(String),
    /// The call was not attempted because the store recently failed to respond. Its circuit breaker is open,
    /// and probes continue.
    #[error("the store is unavailable: its circuit breaker is open until a probe succeeds")]
    BreakerOpen,
    /// Another process has changed the schema to one that this binary cannot use. Another node may serve the call.
    #[error("the database's schema has changed, and this binary cannot use it")]
    SchemaChanged,
    /// The database has lost acknowledged data, and this process does not use it until that is resolved.
    #[error("the database has lost acknowledged data; see `bowline rewind status`")]
    Rewound,
    /// The connection's server does not accept writes, because it became a standby after a failover or was
    /// made read-only on purpose. Nothing was done, and a new connection may reach another server.
    #[error("the database is not accepting writes: {0}")]
    ReadOnly(String),
    /// The connection was lost during a commit, so the change may or may not be durable. Because ingest is
    /// exactly-once, sending the same events again reveals the outcome.
    #[error("the store failed during a commit, whose outcome is unknown: {0}")]
    OutcomeUnknown(String),
    /// The disk or the database's quota is full; nothing was done.
    #[error("the store is out of space: {0}")]
    Full(String),
    /// Agent keys have changed since the batch was verified: nothing was done, and it must be verified again.
    #[error("agent keys have changed since the events were verified (epoch {epoch})")]
    KeysChanged {
        /// The epoch of the agent keys as the append found it.
        epoch: u64,
    },
    /// Another process has taken the lease that the call was made under; nothing was done.
    #[error("another process holds the lease `{0}` now")]
    LeaseLost(String),
    /// A source's checkpoint is not where the step starts: another process reads that source. Nothing was done.
    #[error("the checkpoint of {0} is not where the step starts")]
    SourceMoved(SourceName),
    /// A follower's cursor is not where the step starts, because another process moved it first. Nothing was
    /// done.
    #[error("the cursor is at {at}, and the step starts at {expected}")]
    CursorMoved {
        /// The cursor's actual position.
        at: u64,
        /// Where the step starts.
        expected: u64,
    },
    /// The database, or the connection to it, is unsuitable for the event log. The message says what would
    /// work.
    #[error("the database cannot be used: {0}")]
    Unfit(String),
    /// The database holds a schema that this binary does not know.
    #[error(
        "the database has schema version {found}, but this binary supports {known}: run the newer binary that migrated \
         it, or restore an earlier backup"
    )]
    NewerSchema {
        /// The database's version.
        found: i64,
        /// The version of this binary.
        known: i64,
    },
    /// The database lacks migrations and was opened without permission to apply them.
    #[error("the database has schema version {found} and needs {needed}: run `bowline migrate`")]
    NeedsMigration {
        /// The database's version.
        found: i64,
        /// The version that this binary needs.
        needed: i64,
    },
    /// The store contains data that violates an invariant, or rejected one of our statements.
    #[error("the store failed: {0}")]
    Internal(String),
}

impl StoreError {
    /// The error for a stored record that cannot be decoded. It is counted in a metric, which makes the
    /// `store_errors` check of `bowline doctor` fail.
    pub fn damaged(record: impl std::fmt::Display) -> Self {
        crate::metrics::count_damage();
        Self::Internal(format!("damaged record: {record}"))
    }

    /// Whether the call was rejected because the store is already known to be unavailable. The outage was
    /// logged when it was detected, so the many calls that fail because of it need not log it again.
    pub const fn is_known_outage(&self) -> bool {
        matches!(self, Self::BreakerOpen | Self::SchemaChanged | Self::Rewound)
    }

    /// The code that a client sees.
    pub const fn code(&self) -> Code {
        match self {
            Self::Unavailable(_)
            | Self::BreakerOpen
            | Self::SchemaChanged
            | Self::Rewound
            | Self::ReadOnly(_)
            | Self::LeaseLost(_)
            | Self::SourceMoved(_)
            | Self::CursorMoved { .. } => Code::ServiceUnavailable,
            Self::ArchiveUnavailable(_) => Code::ArchiveUnavailable,
            Self::OutcomeUnknown(_) => Code::OutcomeUnknown,
            Self::Full(_) => Code::StorageFull,
            Self::KeysChanged { .. } => Code::KeysChanged,
            Self::Unfit(_) | Self::NewerSchema { .. } | Self::NeedsMigration { .. } | Self::Internal(_) => {
                Code::DatabaseError
            }
        }
    }

    /// Whether the same call may succeed later without any other change.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Unavailable(_)
            | Self::BreakerOpen
            | Self::SchemaChanged
            | Self::Rewound
            | Self::ReadOnly(_)
            | Self::OutcomeUnknown(_)
            | Self::Full(_)
            | Self::ArchiveUnavailable(_)
            | Self::KeysChanged { .. } => true,
            Self::LeaseLost(_)
            | Self::SourceMoved(_)
            | Self::CursorMoved { .. }
            | Self::Unfit(_)
            | Self::NewerSchema { .. }
            | Self::NeedsMigration { .. }
            | Self::Internal(_) => false,
        }
    }
}
