//! How exports and proofs obtain a checkpoint that includes their commitments.
//!
//! The checkpoint log is a separate subsystem, which the node attaches here if it is enabled.

use std::sync::{Arc, OnceLock};

use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_tlog::{Evidence, Inclusion};
use bowline_types::{BatchId, Code};
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};

use crate::ErasureProof;

/// The signatures that a caller needs on a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckpointKind {
    /// The log's signature.
    Signed,
    /// The log's signature and those of a quorum of witnesses.
    Witnessed,
}

/// Why the requested checkpoint is not available.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The node's configuration does not allow such a checkpoint.
    #[error("{0}")]
    Disabled(&'static str),
    /// The checkpoint may become available later.
    #[error("{0}")]
    Pending(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The log of commitments.
#[async_trait]
pub trait CheckpointLog: std::fmt::Debug + Send + Sync {
    /// Returns a checkpoint that includes these commitments, without inclusion proofs. It MUST time out well
    /// within the request timeout.
    async fn covering_checkpoint(
        &self,
        commitments: &[BatchId],
        kind: CheckpointKind,
    ) -> Result<Evidence, CheckpointError>;

    /// The proof that a commitment is among the log's first `size` entries.
    async fn inclusion_proof(&self, commitment: BatchId, size: u64) -> Result<Inclusion, StoreError>;
}

/// A checkpoint and the proofs against it that an exported file needs, as JSON.
#[derive(Debug)]
pub struct ProvenCheckpoint {
    /// The `checkpoint` field.
    pub checkpoint: Box<RawValue>,
    /// The `erasure_proofs` field.
    pub erasure_proofs: Vec<Box<RawValue>>,
}

/// The node's checkpoint log, if it has one. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct CheckpointLogHandle(Arc<OnceLock<std::sync::Weak<dyn CheckpointLog>>>);

impl CheckpointError {
    /// Converts the error to the code and message for a client. A store error is returned unchanged.
    pub fn into_response(self) -> Result<(Code, String), StoreError> {
        match self {
            Self::Disabled(cause) => Ok((Code::SubsystemDisabled, cause.to_owned())),
            Self::Pending(cause) => Ok((Code::ServiceUnavailable, cause)),
            Self::Store(error) => Err(error),
        }
    }
}

impl CheckpointLogHandle {
    /// Makes the log available for as long as its owner keeps it.
    pub fn attach(&self, log: &Arc<dyn CheckpointLog>) {
        self.0.get_or_init(|| Arc::downgrade(log));
    }

    /// Returns the attached log, or [`CheckpointError::Disabled`] if there is none.
    pub fn log(&self) -> Result<Arc<dyn CheckpointLog>, CheckpointError> {
        let log = self.0.get().and_then(std::sync::Weak::upgrade);
        log.ok_or(CheckpointError::Disabled("this node has no checkpoint log; set `checkpoints.origin`"))
    }

    /// Builds the `checkpoint` field of a bundle or approval proof that contains these commitments.
    pub async fn prove(
        &self,
        commitments: &[BatchId],
        kind: CheckpointKind,
    ) -> Result<Box<RawValue>, CheckpointError> {
        Ok(self.prove_with_erasures(commitments, &[], kind).await?.checkpoint)
    }

    /// Like [`Self::prove`], with a checkpoint that also includes these erasure events.
    pub async fn prove_with_erasures(
        &self,
        commitments: &[BatchId],
        erasures: &[ErasureProof],
        kind: CheckpointKind,
    ) -> Result<ProvenCheckpoint, CheckpointError> {
        let log = self.log()?;
        let mut covered = commitments.to_vec();
        covered.extend(erasures.iter().map(ErasureProof::batch_id));
        let mut evidence = log.covering_checkpoint(&covered, kind).await?;
        let size = evidence.note.head().size;
        for commitment in commitments {
            evidence.inclusions.push(log.inclusion_proof(*commitment, size).await?);
        }
        let mut erasure_proofs = Vec::new();
        for erasure in erasures {
            erasure_proofs.push(erasure.to_json(log.as_ref(), size).await?);
        }
        let checkpoint = to_raw_value(&evidence).map_err(|error| StoreError::Internal(error.to_string()))?;
        Ok(ProvenCheckpoint { checkpoint, erasure_proofs })
    }
}
