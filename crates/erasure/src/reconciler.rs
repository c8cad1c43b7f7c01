//! Drives every accepted request to completion.
//!
//! All steps are idempotent and safe to run concurrently, so every gateway works on every request without a
//! lease. An idle node only reads. Failures are recorded in memory, because one possible cause is a full
//! disk.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_archive::Archiver;
use bowline_causation::AutomationRegistry;
use bowline_store::erasures::{self, ErasureSaveOutcome, ErasureStage, StoredErasureRequest};
use bowline_store::{Engine, StoreError};
use bowline_types::StreamId;
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use crate::Config;
use crate::plan::{ErasurePlan, ErasurePlanner};
use crate::removal::payloads;
use crate::responses::CompactionStatus;

/// The polling interval for requests that other processes have accepted.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest interval between retries.
const RETRY_INTERVAL_MIN: Duration = Duration::from_secs(2);

pub(crate) struct ErasureReconciler {
    pub(crate) automation: AutomationRegistry,
    pub(crate) config: Config,
    pub(crate) wake: Notify,
    archiver: Arc<Archiver>,
    progress: Mutex<ErasureProgress>,
}

#[derive(Default)]
pub(crate) struct ErasureProgress {
    /// Why each request's last step failed.
    pub(crate) problems: BTreeMap<Uuid, String>,
    pub(crate) manual_compaction: CompactionStatus,
    pub(crate) next_compaction: Option<Instant>,
}

impl ErasureReconciler {
    pub(crate) fn new(automation: AutomationRegistry, archiver: Arc<Archiver>, config: Config) -> Self {
        Self { automation, config, wake: Notify::new(), archiver, progress: Mutex::default() }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        let mut has_work = false;
        loop {
            let started = Instant::now();
            match erasures::pending(&self.engine()).await {
                Ok(pending) => {
                    has_work = !pending.is_empty();
                    Box::pin(self.reconcile(pending)).await;
                }
                // The store has already logged the outage.
                Err(error) if error.is_known_outage() => {}
                Err(error) => {
                    tracing::warn!(component = "erasure", %error, "Cannot read erasure requests; retrying")
                }
            }
            let interval = if has_work {
                (started.elapsed() * 4).clamp(RETRY_INTERVAL_MIN, POLL_INTERVAL)
            } else {
                POLL_INTERVAL
            };
            tokio::time::timeout(interval, self.wake.notified()).await.ok();
        }
    }

    pub(crate) fn line(&self) -> &bowline_event_log::EventLogHandle {
        self.automation.journal().line()
    }

    pub(crate) fn engine(&self) -> Engine {
        self.line().store.engine()
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, ErasureProgress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a request's problem, and logs it if it is new.
    pub(crate) fn record_problem(&self, id: Uuid, problem: &str) {
        let previous = self.progress().problems.insert(id, problem.to_owned());
        if previous.as_deref() != Some(problem) {
            tracing::warn!(component = "erasure", %id, problem, "Erasure is not complete and will be retried");
        }
    }

    async fn reconcile(&self, pending: Vec<(Uuid, ErasureStage)>) {
        if pending.is_empty() {
            self.progress().problems.clear();
        }
        let mut uncompacted = Vec::new();
        for (id, stage) in pending {
            let reached =
                if stage == ErasureStage::Compaction { Ok(stage) } else { Box::pin(self.advance(id)).await };
            match reached {
                Ok(ErasureStage::Compaction) => uncompacted.push(id),
                Ok(_) => {}
                Err(error) => self.record_problem(id, &describe_error(error)),
            }
        }
        Box::pin(self.compact_if_due(&uncompacted)).await;
    }

    /// Performs a request's steps up to compaction, and returns the stage that it has reached.
    async fn advance(&self, id: Uuid) -> Result<ErasureStage, StoreError> {
        let engine = self.engine();
        while let Some(request) = erasures::request(&engine, id).await? {
            let mut details = ErasurePlan::from_request(&request)?;
            match request.stage {
                ErasureStage::Payloads => {
                    Box::pin(self.remove(request.stream, &details)).await?;
                    Box::pin(self.add_late_effects(request, details)).await?;
                }
                ErasureStage::Archives => {
                    let mut rewritten = Ok(());
                    for (stream, (_, numbers)) in payloads(request.stream.tenant_id, &details) {
                        // An archive file that cannot be rewritten does not delay the others.
                        rewritten = rewritten
                            .and(Box::pin(self.archiver.rewrite_after_erasure(stream, numbers)).await);
                        Box::pin(self.record_unreferenced_files(stream, &mut details)).await?;
                    }
                    rewritten?;
                    let stage = ErasureStage::Compaction;
                    erasures::save(
                        &engine,
                        StoredErasureRequest { stage, details: details.to_json()?, ..request },
                        Vec::new(),
                    )
                    .await?;
                }
                ErasureStage::Compaction | ErasureStage::Complete => return Ok(request.stage),
            }
            self.progress().problems.remove(&id);
        }
        Ok(ErasureStage::Complete)
    }

    /// Notes in the plan the unreferenced archive files, left from before a restore, that may still contain a
    /// payload. An archive outage is noted too, so that it does not block the erasure of local events.
    async fn record_unreferenced_files(
        &self,
        stream: StreamId,
        details: &mut ErasurePlan,
    ) -> Result<(), StoreError> {
        let files = match self.archiver.unreferenced_files(stream).await {
            Err(StoreError::ArchiveUnavailable(problem)) => {
                tracing::warn!(component = "erasure", %stream, problem, "Cannot list the archive");
                None
            }
            files => Some(files?),
        };
        for event in details
            .events
            .iter_mut()
            .filter(|event| event.erases_payload && event.store_id == stream.store_id)
        {
            let notes: Vec<String> = match &files {
                Some(files) => {
                    let covering = files.iter().filter(|file| file.covers(event.sequence_number));
                    covering
                        .map(|file| format!("possibly in the unreferenced archive file {}", file.path))
                        .collect()
                }
                None => vec!["possibly in unreferenced archive files, which could not be listed".to_owned()],
            };
            event.remains =
                event.remains.take().into_iter().chain(notes).reduce(|all, note| format!("{all}; {note}"));
        }
        Ok(())
    }

    /// Adds the events that were derived after the plan was made. The request advances to the next stage once
    /// none of them needs erasing.
    async fn add_late_effects(
        &self,
        mut request: StoredErasureRequest,
        mut details: ErasurePlan,
    ) -> Result<(), StoreError> {
        let engine = self.engine();
        let tenant_id = request.stream.tenant_id;
        let known = details.events.len();
        let mut planner = ErasurePlanner::new(&self.automation, tenant_id, &details.events);
        for (stream, (ids, _)) in payloads(tenant_id, &details) {
            for id in ids {
                let event = self.event(stream, id).await?;
                Box::pin(planner.add_effects(event)).await?;
            }
        }
        details.events.extend(planner.events);
        details.summaries.extend(planner.summaries);
        request.details = details.to_json()?;
        if planner.subjects.is_empty() {
            request.stage = ErasureStage::Archives;
        }
        if let ErasureSaveOutcome::Held(hold) =
            erasures::save(&engine, request.clone(), planner.subjects).await?
        {
            for late in &mut details.events[known..] {
                late.erases_payload = false;
                late.erases_document = None;
                late.remains = Some(format!(
                    "legal hold {} blocked the events that were derived during the erasure",
                    hold.id
                ));
            }
            (request.stage, request.details) = (ErasureStage::Archives, details.to_json()?);
            erasures::save(&engine, request, Vec::new()).await?;
        }
        Ok(())
    }
}

/// Formats an error for a request's status. A step that must wait returns `Unavailable`, whose standard
/// message would wrongly blame the database.
pub(crate) fn describe_error(error: StoreError) -> String {
    match error {
        StoreError::Unavailable(problem) => problem,
        other => other.to_string(),
    }
}
