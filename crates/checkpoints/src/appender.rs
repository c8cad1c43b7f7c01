//! Appends new commitments to the log and signs its checkpoints, on the node that holds the lease.
//!
//! Entries are written to the database and to the node's local copy before their checkpoint is published.
//! After a data loss, the log records the restore and the resulting rewinds before any later commitment. Each
//! lease term begins by comparing the log with its witnesses.

use std::time::Duration;

use bowline_event_log::authorship::is_node_store;
use bowline_event_log::{CommitError, CommitRange};
use bowline_projection::LeaderTask;
use bowline_runtime::async_trait;
use bowline_store::continuity::ContinuityEpoch;
use bowline_store::continuity::epochs::{self, EpochStage};
use bowline_store::{CommitmentOrigin, Lease, StoreError};
use bowline_tlog::{Query, SignedCheckpoint, Statement};
use bowline_types::StreamId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::comparison::{WitnessVerdict, require_quorum, wait_reason};
use crate::log::CheckpointLogService;
use crate::tables::{CheckpointAppendBatch, CheckpointLogRow, CheckpointLogState, CommitmentLogCursor};
use crate::witnesses::{CosignatureCollector, WitnessClient};

/// The batch size of one transaction, and the maximum number of entries per stream in one pass.
const BATCH_ENTRIES: usize = 256;

/// After a loss, other nodes get this long to start and to supply the entries that only they have.
const RECOVERY_WAIT: Duration = Duration::from_secs(10);

/// The search for new commitments reads every stream, so an idle log waits this many times the search's
/// duration before the next one.
const IDLE_WAIT_FACTOR: u32 = 50;
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);
/// A stopped log retries sooner, because an operator is waiting to see whether a repair has worked.
const RETRY_TIME_MAX: Duration = Duration::from_secs(1);

/// How one pass over the streams ended.
enum AppendPassOutcome {
    /// Nothing can be appended until a restore's entries are recovered.
    Waiting,
    /// More commitments are waiting to be appended.
    HasMore,
    Done,
}

pub(crate) struct CheckpointLogAppender<'l> {
    log: &'l CheckpointLogService,
    client: &'l WitnessClient,
    recovery_wait_end: Instant,
    /// Whether the log has been compared with the witnesses in this term and since the last recovery.
    is_compared: watch::Sender<bool>,
}

impl<'l> CheckpointLogAppender<'l> {
    pub(crate) fn new(log: &'l CheckpointLogService, client: &'l WitnessClient, is_shared: bool) -> Self {
        let gathered_at = Instant::now() + if is_shared { RECOVERY_WAIT } else { Duration::ZERO };
        Self { log, client, recovery_wait_end: gathered_at, is_compared: watch::Sender::new(false) }
    }

    async fn append_loop(&self) {
        loop {
            let started = Instant::now();
            let result = Box::pin(self.run_pass()).await;
            let has_more = matches!(result, Ok(AppendPassOutcome::HasMore));
            let idle_max =
                if matches!(result, Ok(AppendPassOutcome::Done)) { IDLE_TIME_MAX } else { RETRY_TIME_MAX };
            // Waiting does not resolve an earlier problem, so that problem stays reported.
            if !matches!(result, Ok(AppendPassOutcome::Waiting))
                && let Err(error) = Box::pin(self.store_problem(result.err())).await
            {
                tracing::debug!(component = "checkpoints", %error, "Cannot save the log's state");
            }
            if !has_more {
                let idle_wait = (started.elapsed() * IDLE_WAIT_FACTOR).min(idle_max);
                timeout(self.log.interval().max(idle_wait), self.log.wake.notified()).await.ok();
            }
        }
    }

    async fn run_pass(&self) -> Result<AppendPassOutcome, StoreError> {
        let log = self.log;
        let mut row = Box::pin(self.log.synchronize()).await?;
        let loss = epochs::status(log.line.store.as_ref()).await?.last_loss().cloned();
        if !row.state.can_append() || loss.as_ref().is_some_and(|loss| loss.stage != EpochStage::Recorded) {
            return Ok(AppendPassOutcome::Waiting);
        }
        if row.state.signed.is_none() {
            Box::pin(self.create_first_key(&mut row, loss.as_ref())).await?;
        }
        let unstated = loss.filter(|loss| Some(loss.id) != row.state.epoch);
        if unstated.is_some() && Instant::now() < self.recovery_wait_end {
            return Ok(AppendPassOutcome::Waiting);
        }
        if unstated.is_some() || row.state.is_signed_outdated() {
            self.is_compared.send_replace(false);
        }
        if !*self.is_compared.borrow() {
            // All entries so far predate any loss, so this checkpoint cannot contradict a lost one.
            let checkpoint = Box::pin(self.publish(&mut row)).await?;
            let verdicts = Box::pin(self.client.compare(log, &checkpoint)).await?;
            if verdicts.iter().any(|verdict| matches!(verdict, WitnessVerdict::Proven)) {
                return Ok(AppendPassOutcome::Waiting);
            }
            if let Some(loss) = unstated {
                Box::pin(self.append_restore(&mut row, loss, &verdicts)).await?;
            } else if checkpoint.head().size > 0 {
                require_quorum(&verdicts, log.config.quorum())?;
            }
            self.is_compared.send_replace(true);
        }
        Box::pin(self.append_rewinds(&mut row)).await?;
        let appended = Box::pin(self.append_commitments(&mut row)).await;
        let has_more = Box::pin(self.publish(&mut row)).await.and(appended)?;
        Ok(if has_more { AppendPassOutcome::HasMore } else { AppendPassOutcome::Done })
    }

    /// Creates the log's first key, unless a restore has carried one over.
    async fn create_first_key(
        &self,
        row: &mut CheckpointLogRow,
        loss: Option<&ContinuityEpoch>,
    ) -> Result<(), StoreError> {
        if !self.log.verifier_keys(false).await?.is_empty() {
            return Ok(());
        }
        // If the restore had no source of carried-over data and nobody has accepted the loss, the lost
        // history may have included a log with this origin, so the loss is attributed to this log.
        let preceding = loss.filter(|loss| !loss.sources.is_empty() || loss.accepted_by.is_some());
        let mut state = row.state.clone();
        if row.version == 0 {
            state.epoch = preceding.map(|loss| loss.id);
        }
        self.log.add_key(row, state).await
    }

    async fn append_restore(
        &self,
        row: &mut CheckpointLogRow,
        loss: ContinuityEpoch,
        verdicts: &[WitnessVerdict],
    ) -> Result<(), StoreError> {
        if row.state.measured_epoch != Some(loss.id)
            && let Some(problem) = wait_reason(verdicts, self.log.config.quorum(), loss.accepted_by.is_some())
        {
            return Err(StoreError::Internal(problem));
        }
        let mut batch = CheckpointAppendBatch::default();
        batch.push(Statement::Restore {
            epoch: loss.id,
            cause: loss.cause.as_str().to_owned(),
            at: loss.at,
        })?;
        self.log
            .tables
            .append(row, CheckpointLogState { epoch: Some(loss.id), ..row.state.clone() }, batch)
            .await
    }

    async fn append_rewinds(&self, row: &mut CheckpointLogRow) -> Result<(), StoreError> {
        loop {
            let mut batch = CheckpointAppendBatch::default();
            for (stream, chain_position) in self.log.tables.rewound_streams(BATCH_ENTRIES).await? {
                let StreamId { tenant_id, store_id } = stream;
                batch.push(Statement::Rewind {
                    tenant_id,
                    store_id,
                    chain_position,
                    epoch: row.state.epoch,
                })?;
                batch.cursors.insert(
                    stream,
                    CommitmentLogCursor { matched_through: chain_position, logged_through: chain_position },
                );
            }
            if batch.records.is_empty() {
                return Ok(());
            }
            self.log.tables.append(row, row.state.clone(), batch).await?;
        }
    }

    /// Appends at most one batch per stream, so that neither a backlog nor a damaged commitment blocks other
    /// streams.
    async fn append_commitments(&self, row: &mut CheckpointLogRow) -> Result<bool, StoreError> {
        let tables = &self.log.tables;
        let mut after = None;
        let mut has_more = false;
        let mut damage = Ok(());
        loop {
            let streams = tables.lagging_streams(after, BATCH_ENTRIES).await?;
            let mut batch = CheckpointAppendBatch::default();
            for (stream, position) in &streams {
                match self.read_chain(*stream, *position, &mut batch).await {
                    Ok(count) => has_more |= count == BATCH_ENTRIES,
                    Err(error) => damage = Err(error),
                }
                if batch.records.len() >= BATCH_ENTRIES {
                    tables.append(row, row.state.clone(), std::mem::take(&mut batch)).await?;
                }
            }
            if !batch.records.is_empty() {
                tables.append(row, row.state.clone(), batch).await?;
            }
            after = streams.last().map(|(stream, _)| *stream);
            if streams.len() < BATCH_ENTRIES {
                return damage.map(|()| has_more);
            }
        }
    }

    async fn read_chain(
        &self,
        stream: StreamId,
        after: u64,
        batch: &mut CheckpointAppendBatch,
    ) -> Result<usize, StoreError> {
        let records = self.log.chain(stream, after, BATCH_ENTRIES).await?;
        let count = records.len();
        for record in records {
            let position = record.chain.position;
            batch.push(Statement::of(position, record.commitment))?;
            batch
                .cursors
                .insert(stream, CommitmentLogCursor { matched_through: position, logged_through: position });
        }
        Ok(count)
    }

    /// Signs and returns a checkpoint that covers all entries.
    async fn publish(&self, row: &mut CheckpointLogRow) -> Result<SignedCheckpoint, StoreError> {
        let log = self.log;
        let signers = self.log.signers().await?;
        if signers.is_empty() {
            return Err(StoreError::damaged("the checkpoint log has no key"));
        }
        let head = log.tables.head(row.state.size).await?;
        let checkpoint = SignedCheckpoint::sign(&log.origin, head, &signers).map_err(StoreError::damaged)?;
        if row.state.signed.as_ref() == Some(&checkpoint) {
            return Ok(checkpoint);
        }
        let mut copy = log.local_copy().await?;
        for old in row.state.signed.iter().map(SignedCheckpoint::head).chain([copy.head]) {
            let proof = log.tables.evaluate(Query::Consistency { old: old.size, size: head.size }).await?;
            if !head.extends(&old, &proof) {
                return Err(StoreError::damaged(
                    "the stored hashes of the checkpoint log contradict its last checkpoint",
                ));
            }
        }
        copy.extend(&log.tables, head).await?;
        log.tables
            .save(row, CheckpointLogState { signed: Some(checkpoint.clone()), ..row.state.clone() })
            .await?;
        log.signed.notify_one();
        Ok(checkpoint)
    }

    /// Stores a persistent problem so that `doctor` reports it on every node. The store itself reports
    /// outages.
    async fn store_problem(&self, error: Option<StoreError>) -> Result<(), StoreError> {
        let problem = match error {
            Some(StoreError::Internal(problem)) => Some(problem),
            Some(error @ StoreError::Full(_)) => Some(error.to_string()),
            Some(error) if error.retryable() => return Err(error),
            other => other.map(|error| error.to_string()),
        };
        let mut row = self.log.tables.read().await?;
        if problem == row.state.problem {
            return Ok(());
        }
        if let Some(problem) = &problem {
            tracing::error!(
                component = "checkpoints",
                problem,
                "The checkpoint log cannot continue; see `bowline checkpoints status`"
            );
        }
        // The log's row does not exist until its first key is created.
        if row.version == 0 {
            return Ok(());
        }
        let state = CheckpointLogState { problem, ..row.state.clone() };
        self.log.tables.save(&mut row, state).await
    }

    /// Periodically commits the node's own streams, which no client commits. Client streams are skipped
    /// because clients may choose their own ranges.
    async fn commit_loop(&self) {
        let line = &self.log.line;
        if self.log.config.commit_secs == 0 {
            return;
        }
        loop {
            sleep(Duration::from_secs(self.log.config.commit_secs)).await;
            let Ok(heads) = line.store.streams().await else { continue };
            for head in
                heads.iter().filter(|head| head.head > head.committed && is_node_store(head.stream.store_id))
            {
                match line
                    .commitments
                    .commit(head.stream, CommitRange::default(), CommitmentOrigin::Automatic)
                    .await
                {
                    Ok(_) | Err(CommitError::NothingToCommit { .. } | CommitError::Raced) => {}
                    Err(error) => {
                        tracing::warn!(component = "checkpoints", stream = %head.stream, %error, "Cannot commit a stream; retrying")
                    }
                }
            }
        }
    }
}

#[async_trait]
impl LeaderTask for CheckpointLogAppender<'_> {
    async fn lead(&mut self, _: &Lease) {
        self.is_compared.send_replace(false);
        let collecting = async {
            // Until the comparison has run, the stored checkpoint may be an outdated one from a restore.
            self.is_compared.subscribe().wait_for(|is_compared| *is_compared).await.map(drop).ok();
            Box::pin(CosignatureCollector::new(self.log, self.client).run()).await;
        };
        tokio::join!(self.append_loop(), self.commit_loop(), collecting);
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        if !error.is_known_outage() {
            tracing::warn!(component = "checkpoints", %error, "Cannot take the lease of the checkpoint log; retrying");
        }
    }
}
