//! The event log service. It is built from a store, a key and a clock, runs as three tasks, and is used
//! through a handle.
//!
//! This module only wires the components together.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Clock, OpaqueArc, SecretsKeys, TaskSupervisor, compute};
use bowline_store::{EventLogStore, StoreError, StoredEvent, sign_receipts};
use bowline_ves::SequencerSigner;

use crate::appender::{self, EventAppender, GroupCommitSequencer};
use crate::commitments::CommitmentService;
use crate::committer::AutoCommitter;
use crate::config::Config;
use crate::dead_letters::{self, DeadLetterWriter};
use crate::intake::{EventIntake, PayloadValidator};
use crate::keys::AgentKeyCache;
use crate::reader::EventLogReader;
use crate::retries::DeadLetterService;
use crate::signer::SharedSigner;
use crate::verifier::EventVerifier;

/// The event log's dependencies.
#[derive(Debug, Clone)]
pub struct EventLogDependencies {
    /// The store of the events.
    pub store: Arc<dyn EventLogStore>,
    /// The sequencer's identity and key.
    pub signer: Arc<SequencerSigner>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// An optional validator for payloads.
    pub payloads: Option<Arc<dyn PayloadValidator>>,
}

/// The event log's tasks, before they are started.
#[derive(Debug)]
pub struct EventLogService {
    sequencer: GroupCommitSequencer,
    committer: AutoCommitter,
    dead_letter_writer: DeadLetterWriter,
}

/// The event log's interface for other crates. Cheap to clone.
#[derive(Debug, Clone)]
pub struct EventLogHandle(OpaqueArc<EventLogComponents>);

impl Deref for EventLogHandle {
    type Target = EventLogComponents;

    fn deref(&self) -> &EventLogComponents {
        &self.0
    }
}

/// The components behind an [`EventLogHandle`].
#[derive(Debug)]
pub struct EventLogComponents {
    /// Verifies envelopes.
    pub verifier: EventVerifier,
    /// Orders and persists events.
    pub appender: EventAppender,
    /// Verifies and appends in one call.
    pub intake: EventIntake,
    /// Signs and appends the events of the node itself.
    pub node_events: Arc<crate::NodeEventWriter>,
    /// Dead letters.
    pub dead_letters: DeadLetterService,
    /// Reads and follows streams.
    pub reader: EventLogReader,
    /// Commits ranges, and proves events.
    pub commitments: CommitmentService,
    /// Proves that commitments are in the checkpoint log.
    pub checkpoints: crate::CheckpointLogHandle,
    /// The store, for operations that do not involve ordering: keys, cursors and health.
    pub store: Arc<dyn EventLogStore>,
    /// The signer in use.
    pub shared_signer: SharedSigner,
    /// The generations of the secrets key, for subsystems that store secrets.
    pub secrets_keys: SecretsKeys,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

impl EventLogHandle {
    /// The signer for one operation. A key rotation may replace it at any time.
    pub fn current_signer(&self) -> Arc<SequencerSigner> {
        self.shared_signer.current()
    }

    /// Fills in the signatures of the events' receipts, signing any that are still unsigned. The signing does
    /// not run on the threads that serve connections.
    pub async fn with_receipts(&self, events: Vec<StoredEvent>) -> Result<Vec<StoredEvent>, StoreError> {
        Self::with_receipts_signed_by(self.current_signer(), events).await
    }

    /// Like [`Self::with_receipts`], for a document that lists the sequencer's keys. Obtain the signer before
    /// reading that list.
    pub async fn with_receipts_signed_by(
        signer: Arc<SequencerSigner>,
        mut events: Vec<StoredEvent>,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        if events.iter().all(|event| event.receipt.signatures.is_some()) {
            return Ok(events);
        }
        let signed = compute(move || {
            sign_receipts(&mut events, &signer);
            events
        });
        signed.await.map_err(|error| StoreError::Internal(error.to_string()))
    }
}

impl EventLogService {
    /// Builds the event log without starting its tasks.
    pub fn build(config: &Config, dependencies: EventLogDependencies) -> (Self, EventLogHandle) {
        crate::metrics::declare();
        let EventLogDependencies { store, signer, clock, payloads } = dependencies;
        let signer = SharedSigner::from(signer);
        let limits = &config.limits;
        let poll = Duration::from_millis(config.poll_ms.max(10));
        let ttl = Duration::from_secs(config.agent_key_ttl_secs);
        let keys = AgentKeyCache::new(Arc::clone(&store), ttl, config.agent_keys_cached_max.max(1));
        let (appender, sequencer) = appender::build(
            Arc::clone(&store),
            signer.clone(),
            Arc::clone(&clock),
            limits.pending_events_max,
            limits.group_events_max.max(1),
        );
        let commitments = CommitmentService::new(
            Arc::clone(&store),
            Arc::clone(&clock),
            limits.commitment_events_max.max(1),
        );
        let committer = AutoCommitter {
            policy: config.commitments,
            store: Arc::clone(&store),
            commitments: commitments.clone(),
            clock: Arc::clone(&clock),
            poll,
        };
        let (dead_letter_buffer, dead_letter_writer) =
            dead_letters::build(&config.dead_letters, Arc::clone(&store), Arc::clone(&clock));
        let verifier = EventVerifier::new(keys, Arc::clone(&clock), config);
        let intake = EventIntake::new(verifier.clone(), payloads, appender.clone(), dead_letter_buffer);
        let node_events = crate::NodeEventWriter::new(
            Arc::clone(&store),
            Arc::clone(&clock),
            verifier.clone(),
            appender.clone(),
            intake.clone(),
        );
        let components = EventLogComponents {
            node_events: Arc::new(node_events),
            verifier,
            appender,
            dead_letters: DeadLetterService::new(
                Arc::clone(&store),
                Arc::clone(&clock),
                intake.clone(),
                crate::dead_letters::limits(&config.dead_letters),
            ),
            intake,
            reader: EventLogReader::new(Arc::clone(&store), poll),
            commitments,
            checkpoints: crate::CheckpointLogHandle::default(),
            store,
            shared_signer: signer,
            secrets_keys: SecretsKeys::default(),
            clock,
        };
        (Self { sequencer, committer, dead_letter_writer }, EventLogHandle(OpaqueArc::new(components)))
    }

    /// Starts the event log's tasks.
    pub fn spawn(self, tasks: &TaskSupervisor) {
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("sequencer", self.sequencer.run(shutdown.clone()));
        tasks.spawn("dead letters", self.dead_letter_writer.run(shutdown.clone()));
        let background = self.committer.store.background().clone();
        tasks.spawn("committer", background.movable(self.committer.run(shutdown)));
    }
}
