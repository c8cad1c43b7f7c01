//! Persistence for the event log: one contract with two implementations.
//!
//! [`EventLogStore`] defines what a store must persist and when it may respond. `sqlite` and `postgres` each
//! implement it in native SQL, and one conformance suite (`tests/it`) runs against both. The order of events
//! is determined by the pure code in `sequencing`, which both share. This crate does not verify signatures,
//! speak HTTP or read the clock.

mod audit_log;
mod budgets;
mod changes;
mod commitments;
mod contract;
mod cursors;
mod damaged_rows;
mod dead_letters;
#[cfg(debug_assertions)]
pub mod defects;
mod diagnostics;
mod engine;
mod error;
mod events;
mod gate;
mod keys;
mod leases;
mod metrics;
mod migrations;
mod payloads;
mod postgres;
mod rescans;
mod schemas;
mod sessions;
pub mod shared_records;
mod snapshot;
mod sources;
mod sqlite;
mod tail;

pub use audit_log::{AUDIT_LOG_KEEP_DAYS, AuditEntry, AuditQuery, AuditStore};
pub use budgets::{BudgetRecord, BudgetStore};
pub use changes::{ChangeEpochs, ChangeKind};
pub use commitments::CommitmentStore;
pub use commitments::corrections::{
    CommitmentChainPosition, CommitmentChainQuery, CorrectionStore, NewCorrection,
};
pub use commitments::records::{
    CommitmentFilter, CommitmentInsertOutcome, CommitmentOrigin, CommitmentRecord, FinalAnchorRecord,
};
pub use contract::EventLogStore;
pub use cursors::{CursorAdvance, CursorLag, CursorRecord, CursorStore};
pub use dead_letters::DeadLetterStore;
pub use dead_letters::records::{
    DeadLetter, DeadLetterCursor, DeadLetterFilter, DeadLetterInsertCounts, DeadLetterLimits,
    DeadLetterOrder, DeadLetterRetryOutcome, DeadLetterSweepCounts, DeadLetterSweepCutoffs, LetterReason,
    LetterStatus, NewDeadLetter,
};
pub use diagnostics::Diagnostics;
pub use diagnostics::columns::{ColumnScan, EncodedColumn, is_json};
pub use diagnostics::overdue::OverdueFollower;
pub use diagnostics::postgres::PostgresInspector;
pub use diagnostics::reader::{DiagnosticsReader, PostgresDiagnosticsReader, SqliteDiagnosticsReader};
pub use diagnostics::records::{
    BackendActivity, CommitmentChainFacts, ConnectionFacts, DeadLetterCount, DeadLetterFacts, DiagnosisScope,
    IndexFacts, SchemaFacts, SourceFacts, StoreFacts, StreamCounterLockInfo, StreamFacts, TableFacts,
    TenantLoad,
};
pub use diagnostics::sqlite::SqliteInspector;
pub use engine::{Engine, Tx, TxConnection, TxWork};
pub use error::StoreError;
pub use events::EventStore;
pub use events::backlogs::StreamBacklog;
pub use events::prepared::PreparedBatch;
pub use events::receipts::{ReceiptSignatures, StoredReceipt, sign_receipts};
pub use events::records::{
    AppendOutcome, AppendReport, EntityFilter, HeadsQuery, ReadQuery, StoredEvent, StoredEventPage,
    StreamHead, VerifiedBatch,
};
pub use gate::{DiskSpaceState, WriteGate};
pub use keys::KeyStore;
pub use keys::changes::{
    AgentKeyChange, AgentKeyFilter, AgentKeyIdentifier, ApiKeyFilter, DescendantKeyPolicy, HashPrefix,
    KeyChangeOutcome, KeyRetirement, KeyRotation, KeyRotationOutcome, RevokedApiKey,
};
pub use keys::ends::sqlite::carry_over_sqlite_key_revocations;
pub use keys::ends::{CarriedRevocationCounts, RevocationCarryOver};
pub use keys::records::{
    AgentKeyRecord, AgentKeyStatus, ApiKeyAncestor, ApiKeyRecord, KeyRegistrationOutcome, Permission,
    SequencerKeyRecord,
};
pub use leases::{Lease, LeaseStore};
pub use migrations::{AppliedMigration, DatabaseSchema, Migration, SubsystemMigrations};
pub use payloads::{PayloadFacts, PayloadRange, PayloadStore, PayloadTotals, PrunablePayloads};
pub use postgres::copy::{
    PostgresRestore, RestoreObstacle, RestoreTarget, TableLayout, TableLoader, restored_by,
};
pub use postgres::sessions::connect_once;
pub use postgres::{PostgresConfig, PostgresStore, PostgresStoreState};
pub use rescans::{RescanStore, SourceRescan};
pub use schemas::SchemaStore;
pub use schemas::records::{
    InsertSchemaOutcome, SchemaCompatibility, SchemaFilter, SchemaHead, SchemaRecord, SchemaStatus,
    TenantSchemaQuota,
};
pub use sessions::{BrowserSessionRecord, SessionLimits, SessionStore};
pub use snapshot::postgres::PostgresSnapshot;
pub use snapshot::sqlite::SqliteSnapshot;
pub use snapshot::{
    DatabaseIntegrityProblem, EntityVersionGap, RepeatedId, SnapshotCommitmentRow, SnapshotConnection,
    SnapshotEventRow, SnapshotStreamSummary, StoreSnapshot, UndecodableRow,
};
pub use sources::SourceStore;
pub use sources::records::{
    SnapshotSourceRows, SourceBlock, SourceCheckpoint, SourceCheckpointAdvance, SourceInconsistency,
};
pub use sources::times::{SourceWatermarkUpdate, source_time};
pub use sqlite::compaction::DatabaseSize;
pub use sqlite::copy::{checkpoint_and_close_sqlite, copy_sqlite, sqlite_companion_paths};
pub use sqlite::execution::{DiskLatency, SqliteExecutionMode};
pub use sqlite::{SqliteConfig, SqliteStore, SqliteStoreState};
pub use tail::{NotificationListenerState, StreamGrowthBuffer, StreamHeadNotifier};

pub mod agent_cursors;
pub mod archive;
pub mod continuity;
pub mod entities;
pub mod erasures;
pub mod history;
pub mod imported_streams;
pub mod key_bundles;
pub mod key_rotations;
pub mod key_successions;
pub mod policies;
pub mod sealed_columns;
pub mod sql;
pub mod storage_level;
pub mod tables;

/// The maximum number of agent policies, agent cursors and encryption keys per tenant, each counted
/// separately. On PostgreSQL, concurrent requests can each exceed it by one.
pub const AGENT_RECORDS_MAX: i64 = 100_000;

/// The height of the lowest tree level that is stored with a commitment. A proof reads the 2^10 leaves around
/// its event and the levels from this one upwards, never the whole tree.
pub const TILE_HEIGHT: u32 = 10;
