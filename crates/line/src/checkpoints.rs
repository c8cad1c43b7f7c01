//! How exports and proofs obtain a checkpoint that includes their commitments.
//!
//! The log itself is a part of the node, which attaches it here if it is enabled.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bowline_store::StoreError;
use bowline_tlog::{Evidence, Inclusion};
use bowline_types::{BatchId, Code};
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};

/// The signatures that a caller needs on a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckpointKind {
    /// The log's.
    Signed,
    /// Also those of the quorum of witnesses.
    Witnessed,
}

/// Why there is no such checkpoint.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The node's settings rule it out.
    #[error("{0}")]
    Disabled(&'static str),
    /// There may be one later.
    #[error("{0}")]
    Pending(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The log of commitments.
#[async_trait]
pub trait CheckpointLog: std::fmt::Debug + Send + Sync {
    /// A checkpoint that includes these commitments, without inclusion proofs. It MUST give up well within a request's time limit.
    async fn covering(
        &self,
        commitments: &[BatchId],
        kind: CheckpointKind,
    ) -> Result<Evidence, CheckpointError>;

    /// The proof that a commitment is among the log's first `size` entries.
    async fn inclusion(&self, commitment: BatchId, size: u64) -> Result<Inclusion, StoreError>;
}

/// The node's log, if it has one; clones share it.
#[derive(Debug, Clone, Default)]
pub struct Checkpoints(Arc<OnceLock<std::sync::Weak<dyn CheckpointLog>>>);

impl CheckpointError {
    /// The code and message for a client, or else the store's error.
    pub fn into_response(self) -> Result<(Code, String), StoreError> {
        match self {
            Self::Disabled(cause) => Ok((Code::SubsystemDisabled, cause.to_owned())),
            Self::Pending(cause) => Ok((Code::ServiceUnavailable, cause)),
            Self::Store(error) => Err(error),
        }
    }
}

impl Checkpoints {
    /// Makes the log available for as long as its owner keeps it.
    pub fn attach(&self, log: &Arc<dyn CheckpointLog>) {
        self.0.get_or_init(|| Arc::downgrade(log));
    }

    /// The log.
    pub fn log(&self) -> Result<Arc<dyn CheckpointLog>, CheckpointError> {
        let log = self.0.get().and_then(std::sync::Weak::upgrade);
        log.ok_or(CheckpointError::Disabled("this node has no checkpoint log; set `checkpoints.origin`"))
    }

    /// The member `checkpoint` of a bundle or an approval proof with these commitments.
    pub async fn prove(
        &self,
        commitments: &[BatchId],
        kind: CheckpointKind,
    ) -> Result<Box<RawValue>, CheckpointError> {
        let log = self.log()?;
        let mut evidence = log.covering(commitments, kind).await?;
        for commitment in commitments {
            evidence.inclusions.push(log.inclusion(*commitment, evidence.note.head().size).await?);
        }
        Ok(to_raw_value(&evidence).map_err(|error| StoreError::Internal(error.to_string()))?)
    }
}
