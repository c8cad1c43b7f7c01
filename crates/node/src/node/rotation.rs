//! Rotates the sequencer key and the secrets key, and follows the rotations of other processes.
//!
//! A rotation is announced, activated and finished, each in one transaction. Every step starts from the
//! stored state, so repeating an interrupted request resumes it. A node that cannot follow a rotation stops
//! instead of using a retired key.

use std::sync::Arc;
use std::time::Duration;

use bowline_gateway::KeyRotator;
use bowline_gateway::responses::{NodeKeyRotation, NodeKeyState};
use bowline_http::ApiError;
use bowline_runtime::{ShutdownSignal, async_trait};
use bowline_store::Engine;
use bowline_store::key_rotations::{self, NodeKeyKind, NodeKeyRotationRecord, RotationStage};
use bowline_store::sealed_columns::{ReencryptionPassCounts, SealedColumn};
use bowline_types::Code;
use bowline_ves::{SecretKey, SequencerSigner};
use tokio::sync::Mutex;

use super::Error;
use super::keyring::{KeyLineage, NodeKeyring};

/// The maximum number of rotations of each kind per store. It keeps `rotated.key` within a backup's size
/// limit for key files.
const ROTATIONS_MAX: usize = 100;

/// The maximum number of re-encryption passes over a column while concurrent writers still use the previous
/// key.
const PASSES_MAX: usize = 8;

/// The time allowed for a rotation to reach other processes: twice the interval at which they poll for
/// changes.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);

const RETRY_DELAY: Duration = Duration::from_millis(500);
const KINDS: [NodeKeyKind; 2] = [NodeKeyKind::Sequencer, NodeKeyKind::Secrets];

#[derive(Debug)]
pub(super) struct NodeKeyRotator {
    /// Locked from reading a lineage until it is applied, so that an older one never replaces a newer one.
    keyring: Mutex<NodeKeyring>,
    line: bowline_event_log::EventLogHandle,
    engine: Engine,
    columns: Vec<SealedColumn>,
    mismatches: Vec<String>,
}

impl NodeKeyRotator {
    /// Provides the subsystems with the current keys before any of them runs.
    pub(super) async fn start(
        keyring: NodeKeyring,
        line: bowline_event_log::EventLogHandle,
        columns: Vec<SealedColumn>,
    ) -> Result<Arc<Self>, Error> {
        let rotator = Arc::new(Self {
            mismatches: keyring.mismatches.clone(),
            keyring: Mutex::new(keyring),
            engine: line.store.engine(),
            line,
            columns,
        });
        for kind in KINDS {
            let Some(lineage) = rotator.refresh(kind).await? else { continue };
            if rotator.keyring.lock().await.has_successor(kind, lineage.current()) {
                tracing::warn!(
                    component = "node",
                    key = kind.as_str(),
                    "The previous key is in use, because its rotation was interrupted or undone by a restore: rotate it again"
                );
            }
        }
        Ok(rotator)
    }

    /// Applies the rotations of other processes until shutdown.
    pub(super) async fn follow_rotations(self: Arc<Self>, shutdown: ShutdownSignal) -> Result<(), Error> {
        tokio::select! {
            failed = Box::pin(self.watch()) => failed,
            () = shutdown.begun() => Ok(()),
        }
    }

    async fn watch(&self) -> Result<(), Error> {
        let mut changes = self.engine.changes().watch_kind(key_rotations::CHANGES);
        if self.engine.changes().epoch(key_rotations::CHANGES) > 0 {
            // A rotation may have advanced since `start`.
            changes.mark_changed();
        }
        while changes.changed().await.is_ok() {
            for kind in KINDS {
                match self.refresh(kind).await {
                    Ok(_) => continue,
                    Err(Error::Store(error)) if error.is_known_outage() => {}
                    Err(Error::Store(error)) => {
                        tracing::warn!(component = "node", %error, "Cannot read key rotations")
                    }
                    Err(error) => return Err(error),
                }
                tokio::time::sleep(RETRY_DELAY).await;
                changes.mark_changed();
            }
        }
        Ok(())
    }

    /// Switches this process to the key that is current according to the store.
    async fn refresh(&self, kind: NodeKeyKind) -> Result<Option<KeyLineage>, Error> {
        let mut keyring = self.keyring.lock().await;
        let Some(lineage) = Box::pin(keyring.lineage(&self.engine, kind)).await? else { return Ok(None) };
        match kind {
            _ if lineage.latest.is_none() => {}
            NodeKeyKind::Secrets => self.line.secrets_keys.publish(lineage.generations.clone()),
            NodeKeyKind::Sequencer => {
                // An announced key is registered before it signs anything.
                if let Some(announced) = lineage.generations.keys.get(lineage.generations.current + 1) {
                    self.register(*announced).await?;
                }
                self.line.shared_signer.replace(self.register(lineage.current()).await?);
            }
        }
        Ok(Some(lineage))
    }

    async fn register(&self, seed: [u8; 32]) -> Result<Arc<SequencerSigner>, Error> {
        let sequencer_id = self.line.current_signer().sequencer_id;
        let key = SecretKey::from_seed(seed);
        let record = self
            .line
            .store
            .register_sequencer_key(sequencer_id, key.public().to_bytes(), self.line.clock.now())
            .await?;
        Ok(Arc::new(SequencerSigner { sequencer_id, key_version: record.key_version, key }))
    }

    async fn announce(
        &self,
        kind: NodeKeyKind,
        previous: [u8; 32],
    ) -> Result<NodeKeyRotationRecord, ApiError> {
        if key_rotations::list(&self.engine, kind).await?.len() >= ROTATIONS_MAX {
            let message =
                format!("a store allows at most {ROTATIONS_MAX} rotations of the {} key", kind.as_str());
            return Err(ApiError::new(Code::InvalidRequestBody, message));
        }
        let generated = self.keyring.lock().await.generate(&self.engine, kind, previous);
        let rotation = generated.map_err(|error| api_error(error.into()))?;
        self.store(kind, rotation).await
    }

    /// Stores a rotation and returns the latest one, which belongs to a concurrent request if that was stored
    /// first.
    async fn store(
        &self,
        kind: NodeKeyKind,
        rotation: NodeKeyRotationRecord,
    ) -> Result<NodeKeyRotationRecord, ApiError> {
        key_rotations::put(&self.engine, kind, rotation).await?;
        let latest = self.refresh(kind).await.map_err(api_error)?.and_then(|lineage| lineage.latest);
        let latest =
            latest.ok_or_else(|| ApiError::new(Code::InternalError, "the stored rotation is missing"))?;
        let message = match latest.stage {
            RotationStage::Announced => "Key rotation announced",
            RotationStage::Active => "Key rotation activated",
            RotationStage::Finished => "Key rotation finished",
        };
        tracing::info!(component = "node", key = kind.as_str(), successor = %latest.next_id, "{message}");
        Ok(latest)
    }

    async fn reencrypt(&self) -> Result<ReencryptionPassCounts, ApiError> {
        if let Some(shared) = &self.keyring.lock().await.shared {
            shared.reencrypt().await?;
        }
        let mut total = ReencryptionPassCounts::default();
        'columns: for column in &self.columns {
            for _ in 0..PASSES_MAX {
                let pass = Box::pin(column.reencrypt(&self.engine)).await?;
                total.stale += pass.stale;
                if pass.stale == 0 {
                    total.unreadable += pass.unreadable;
                    continue 'columns;
                }
            }
            let message = "another process still writes secrets under the previous key; upgrade or restart it, and retry";
            return Err(ApiError::new(Code::ServiceUnavailable, message));
        }
        Ok(total)
    }
}

#[async_trait]
impl KeyRotator for NodeKeyRotator {
    async fn rotate(&self, kind: NodeKeyKind, finish: bool) -> Result<NodeKeyRotation, ApiError> {
        let lineage = self.refresh(kind).await.map_err(api_error)?;
        let lineage =
            lineage.ok_or_else(|| ApiError::new(Code::SubsystemDisabled, "this build has no secrets key"))?;
        let current = lineage.current();
        let (mut rotation, resumed) = match lineage.latest {
            Some(latest) if finish || latest.stage != RotationStage::Finished => (latest, true),
            None if finish => {
                return Err(ApiError::field("finish", "requires a rotation, and none was started"));
            }
            _ => (self.announce(kind, current).await?, false),
        };
        if finish
            && rotation.stage != RotationStage::Finished
            && let Some(setting) = self.keyring.lock().await.outdated_setting(kind, &rotation)
        {
            let problem = format!(
                "would retire the key that {setting} or its setting still supplies; set that to the key {} from rotated.key \
                 on every node, and restart them first",
                rotation.next_id
            );
            return Err(ApiError::field("finish", problem));
        }
        if rotation.stage == RotationStage::Announced {
            if matches!(self.engine, Engine::Postgres(_)) {
                tokio::time::sleep(PROPAGATION_DELAY).await;
            }
            rotation.stage = RotationStage::Active;
            self.store(kind, rotation.clone()).await?;
        }
        let ReencryptionPassCounts { stale: reencrypted, unreadable } = match kind {
            NodeKeyKind::Sequencer => ReencryptionPassCounts::default(),
            NodeKeyKind::Secrets => self.reencrypt().await?,
        };
        if finish {
            rotation.stage = RotationStage::Finished;
            rotation.sealed_next = None;
            self.store(kind, rotation.clone()).await?;
        }
        let NodeKeyRotationRecord { previous_id: previous_key, next_id: current_key, stage, .. } = rotation;
        Ok(NodeKeyRotation {
            previous_key,
            current_key,
            resumed,
            finished: stage == RotationStage::Finished,
            reencrypted,
            unreadable,
        })
    }

    fn mismatches(&self) -> Vec<String> {
        self.mismatches.clone()
    }

    async fn state(&self, kind: NodeKeyKind) -> Result<Option<NodeKeyState>, ApiError> {
        let mut keyring = self.keyring.lock().await;
        let lineage = Box::pin(keyring.lineage(&self.engine, kind)).await.map_err(api_error)?;
        Ok(lineage.map(|lineage| match lineage.latest.as_ref().map(|rotation| rotation.stage) {
            _ if keyring.has_successor(kind, lineage.current()) => NodeKeyState::Superseded,
            Some(RotationStage::Announced | RotationStage::Active) => NodeKeyState::Unfinished,
            Some(RotationStage::Finished) | None => NodeKeyState::Current,
        }))
    }
}

fn api_error(error: Error) -> ApiError {
    match error {
        Error::Store(error) => error.into(),
        other => ApiError::new(Code::InternalError, other.to_string()),
    }
}
