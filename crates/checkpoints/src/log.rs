//! One node's handle to the log, which provides checkpoints for exports and proofs.
//!
//! Proofs only read the database, so any node can serve them, regardless of which node signs.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bowline_event_log::{CheckpointError, CheckpointKind, CheckpointLog};
use bowline_runtime::{RotatingKey, async_trait};
use bowline_store::{CommitmentChainQuery, CommitmentRecord, StoreError};
use bowline_tlog::{Evidence, Inclusion, Query, SignedCheckpoint, Statement};
use bowline_types::{BatchId, StreamId};
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;
use uuid::Uuid;

use crate::Config;
use crate::keys::RotatedSecretsKeys;
use crate::local_copy::CheckpointLogLocalCopy;
use crate::tables::{CheckpointLogRow, CheckpointLogTables};

/// How long a request waits for its checkpoint.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The log of the configured origin.
pub(crate) struct CheckpointLogService {
    pub(crate) line: bowline_event_log::EventLogHandle,
    pub(crate) config: Config,
    pub(crate) origin: String,
    pub(crate) tables: CheckpointLogTables,
    pub(crate) secrets_key: RotatingKey,
    pub(crate) rotated_keys: RotatedSecretsKeys,
    pub(crate) copy_file: PathBuf,
    /// The local copy. It is opened on first use, because opening checks the whole file.
    pub(crate) copy: Mutex<Option<CheckpointLogLocalCopy>>,
    /// Wakes the appender, if it runs on this node.
    pub(crate) wake: Notify,
    /// Wakes the task that collects cosignatures.
    pub(crate) signed: Notify,
    /// Whether the log was stopped at the last update of the local copy.
    pub(crate) is_stopped: AtomicBool,
}

/// Returns the ID that identifies a log's rows.
pub(crate) fn log_id(origin: &str) -> Uuid {
    Uuid::new_v5(&Uuid::NAMESPACE_URL, origin.as_bytes())
}

impl std::fmt::Debug for CheckpointLogService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log").field("origin", &self.origin).finish_non_exhaustive()
    }
}

impl CheckpointLogService {
    /// Returns `None` if no origin is configured. `folder` must be one that restores never replace.
    pub(crate) fn new(
        line: &bowline_event_log::EventLogHandle,
        config: &Config,
        secrets_key: RotatingKey,
        rotated_keys: RotatedSecretsKeys,
        folder: &Path,
    ) -> Option<Self> {
        let origin = config.origin.clone()?;
        let log_id = log_id(&origin);
        Some(Self {
            tables: CheckpointLogTables { engine: line.store.engine(), log_id },
            line: line.clone(),
            config: config.clone(),
            origin,
            secrets_key,
            rotated_keys,
            copy_file: folder.join(format!("checkpoints-{log_id}.db")),
            copy: Mutex::default(),
            wake: Notify::new(),
            signed: Notify::new(),
            is_stopped: AtomicBool::new(false),
        })
    }

    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(self.config.interval_ms)
    }

    /// A stream's commitments after a position in its chain.
    pub(crate) async fn chain(
        &self,
        stream: StreamId,
        after: u64,
        limit: usize,
    ) -> Result<Vec<CommitmentRecord>, StoreError> {
        self.line.store.chain(CommitmentChainQuery { stream, after, corrections_only: false, limit }).await
    }

    /// Returns the latest witnessed checkpoint if it meets the current quorum, which may have changed since
    /// it was saved.
    pub(crate) fn witnessed_checkpoint<'r>(&self, row: &'r CheckpointLogRow) -> Option<&'r SignedCheckpoint> {
        row.witnessed.as_ref().filter(|checkpoint| {
            let cosigners = self
                .config
                .witnesses
                .iter()
                .filter(|witness| matches!(checkpoint.signed_by(&witness.key), Ok(Some(_))));
            cosigners.count() >= self.config.quorum().max(1)
        })
    }

    async fn evidence(&self, note: SignedCheckpoint) -> Result<Evidence, StoreError> {
        let key = self
            .verifier_keys(true)
            .await?
            .into_iter()
            .rfind(|key| matches!(note.signed_by(key), Ok(Some(_))));
        let key = key.ok_or_else(|| StoreError::damaged("none of the log's keys signed its checkpoint"))?;
        Ok(Evidence::new(note, key, &self.line.current_signer().key))
    }
}

#[async_trait]
impl CheckpointLog for CheckpointLogService {
    async fn covering_checkpoint(
        &self,
        mut commitments: &[BatchId],
        kind: CheckpointKind,
    ) -> Result<Evidence, CheckpointError> {
        if kind == CheckpointKind::Witnessed && self.config.witnesses.is_empty() {
            return Err(CheckpointError::Disabled("this node has no witnesses; set `checkpoints.witnesses`"));
        }
        let deadline = Instant::now() + WAIT_MAX;
        self.wake.notify_one();
        loop {
            let row = self.tables.read().await?;
            let latest = match kind {
                CheckpointKind::Signed => row.state.signed.as_ref(),
                CheckpointKind::Witnessed => self.witnessed_checkpoint(&row),
            };
            if let Some(checkpoint) = latest {
                while let [first, rest @ ..] = commitments
                    && self.tables.find(*first, checkpoint.head().size).await?.is_some()
                {
                    commitments = rest;
                }
                if commitments.is_empty() {
                    return Ok(self.evidence(checkpoint.clone()).await?);
                }
            }
            if Instant::now() >= deadline {
                let cause = match kind {
                    _ if !row.state.can_append() || row.state.problem.is_some() => {
                        "the checkpoint log has stopped"
                    }
                    CheckpointKind::Signed => "no checkpoint includes the commitments yet",
                    CheckpointKind::Witnessed => {
                        "too few witnesses have cosigned a checkpoint with the commitments yet"
                    }
                };
                return Err(CheckpointError::Pending(format!(
                    "{cause}; an administrator can see why with `bowline checkpoints status`"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn inclusion_proof(&self, batch_id: BatchId, size: u64) -> Result<Inclusion, StoreError> {
        let Some((index, Statement::Commitment { chain_position, .. })) =
            self.tables.find(batch_id, size).await?
        else {
            return Err(StoreError::Unavailable(format!(
                "commitment {batch_id} is newer than the checkpoint"
            )));
        };
        Ok(Inclusion {
            batch_id,
            chain_position,
            index,
            path: self.tables.evaluate(Query::Inclusion { index, size }).await?,
        })
    }
}
