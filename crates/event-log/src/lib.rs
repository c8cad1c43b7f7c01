//! The event log (`line`). It accepts verified events, orders and persists them, and lets other crates
//! follow, commit and prove them.
//!
//! All access is through [`EventLogHandle`]: [`EventVerifier`] checks envelopes, [`EventAppender`] orders events,
//! [`EventLogReader`] reads and follows them, and [`CommitmentService`] commits and proves them. A subsystem that
//! reacts to events is a projection (crate `projection`). This crate contains no HTTP or SQL, and it is the
//! only one that assigns sequence numbers.

mod appender;
pub mod authorship;
mod checkpoints;
pub mod checks;
mod commitment_json;
mod commitments;
mod committer;
mod config;
mod corrections;
mod dead_letter_buffer;
mod dead_letters;
mod erasure_proofs;
mod erasure_records;
mod error;
mod event_json;
pub mod explain;
pub mod export;
mod export_chain;
mod intake;
mod keys;
mod metrics;
mod own_events;
mod own_key;
mod policy;
mod queue;
mod reader;
mod replays;
mod retries;
mod service;
mod shared;
mod signer;
mod submission;
mod upper_levels;
mod verifier;

pub use appender::{AppendError, EventAppender};
pub use checkpoints::{
    CheckpointError, CheckpointKind, CheckpointLog, CheckpointLogHandle, ProvenCheckpoint,
};
pub use commitment_json::commitment_json;
pub use commitments::{CommitError, CommitRange, CommitmentService, CommittedEventProof, ProveError};
pub use config::{AutoCommit, CommitmentPolicy, Config, DeadLetterConfig, SecurityProfile};
pub use corrections::{CORRECTION_REASON_CHARS_MAX, CommitmentCheck, CorrectionError, CorrectionRequest};
pub use erasure_proofs::{ErasureProof, RangeErasureEventReader};
pub use erasure_records::ErasureRecords;
pub use error::Error;
pub use event_json::event_json;
pub use intake::{EventIntake, IntakeReport, PayloadValidator};
pub use metrics::count_rejection;
pub use own_events::{AppendedEvent, NodeEventOutcome, NodeEventWriter};
pub use own_key::{NodeAgentKeyError, own_key_id};
pub use reader::{EventLogReader, StreamGrowthWatcher, TailReader};
pub use retries::{DeadLetterRetryResult, DeadLetterService, RETRY_BATCH_MAX, RetryOutcome};
pub use service::{EventLogComponents, EventLogDependencies, EventLogHandle, EventLogService};
pub use shared::{SharedPage, SharedTailReader, StreamPageCache, StreamPageCacheRegistry};
pub use signer::SharedSigner;
pub use submission::parse_submitted;
pub use verifier::{BatchVerification, EventVerifier, VerificationResult};
