//! Audits a store's integrity: every sequence number, hash, signature, receipt, version, commitment, cursor
//! and checkpoint.
//!
//! [`audit`] reads a snapshot of a store from start to end in bounded memory, and reports each fault with its
//! stream, its sequence number, and the expected and actual values. Signatures are verified against the
//! registered public keys, regardless of their validity periods. The audit repairs nothing, and does not
//! report the consequences of one fault as further faults of the same row.

mod archived;
mod commitments;
mod erased;
mod event;
mod finding;
mod hybrid;
mod keys;
mod successions;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bowline_store::continuity::epochs;
use bowline_store::{
    SnapshotCommitmentRow, SnapshotEventRow, SnapshotStreamSummary, SourceInconsistency, StoreError,
    StoreSnapshot, archive,
};
use bowline_types::{StreamId, Timestamp};
use rayon::prelude::*;

use self::commitments::{CommitmentChainChecker, CommitmentCoverage};
use self::event::EventAuditResult;
pub use self::finding::{AuditFindingKind, FINDINGS_MAX, StoreAuditFinding, StoreAuditFindings};
use self::keys::{AuditKeyCache, AuditPageKeys};
use crate::subsystem_list::{default_subsystems, schema};

/// The number of events per page, which is enough to occupy all cores and few enough to hold in memory.
const PAGE_EVENTS: usize = 4_096;
/// The limit on payload bytes per page.
const PAGE_BYTES: usize = 32 << 20;
/// The number of commitments read at a time. Each carries 64 bytes per 1,024 of its events.
const PAGE_COMMITMENTS: usize = 64;
/// The maximum number of commitments covering the same event that are checked. Further ones are reported but
/// not checked.
const COVERING_COMMITMENTS_MAX: usize = 64;

/// The scope of an audit.
#[derive(Debug, Clone, Copy, Default)]
pub struct AuditScope {
    /// Audits only this stream. Store-wide checks still run.
    pub stream: Option<StreamId>,
    /// Skips signatures, and checks only hashes, sequence numbers and chains.
    pub quick: bool,
}

/// The result of an audit.
#[derive(Debug, Clone)]
pub struct AuditReport {
    /// `sqlite` or `postgres`.
    pub engine: &'static str,
    /// The store's schema version.
    pub schema_version: i64,
    /// The number of streams checked.
    pub streams: u64,
    /// The number of events checked.
    pub events: u64,
    /// How many of those events have a validly erased payload.
    pub erased_events: u64,
    /// The number of additional, archived events, of which only the Merkle leaves were checked.
    pub archived_events: u64,
    /// The archive files that contain those events.
    pub archive_files: Vec<String>,
    /// The number of signatures verified. Each event has one from its agent and two from the sequencer.
    pub signatures: u64,
    /// The number of commitments checked.
    pub commitments: u64,
    /// The number of follower cursors checked.
    pub cursors: u64,
    /// The number of source checkpoints checked.
    pub sources: u64,
    /// The faults.
    pub findings: StoreAuditFindings,
    /// Data that an earlier release accepted and this one would reject. It does not make the store faulty.
    pub warnings: StoreAuditFindings,
}

impl AuditReport {
    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.findings.total() == 0
    }
}

/// Audits everything in `scope`. `progress` is called with the number of events checked and the total.
///
/// # Errors
/// The store cannot be read at all, or its schema version differs from this binary's.
pub async fn audit(
    snapshot: &mut dyn StoreSnapshot,
    scope: AuditScope,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> Result<AuditReport, StoreError> {
    let found = snapshot.schema_version();
    let needed = schema().version();
    if found < needed {
        return Err(StoreError::NeedsMigration { found, needed });
    }
    let mut audit = StoreAuditor::new(snapshot, scope).await?;
    audit.check_engine_integrity().await?;
    let streams = audit.snapshot.streams().await?;
    let chosen: Vec<_> =
        streams.iter().filter(|trace| scope.stream.is_none_or(|only| trace.stream == only)).collect();
    let catalog = archive::streams_in_snapshot(audit.snapshot).await?;
    let catalog: HashMap<_, _> = catalog.iter().map(|entry| (entry.stream, entry.archived_through)).collect();
    let archived = |stream: StreamId| catalog.get(&stream).copied().unwrap_or(0);
    let expected = chosen.iter().map(|trace| trace.last_event.saturating_sub(archived(trace.stream))).sum();
    if let (Some(only), true) = (scope.stream, chosen.is_empty()) {
        audit.report.findings.add(StoreAuditFinding::in_stream(
            only,
            AuditFindingKind::Counter,
            "a stream of the store",
            "none",
        ));
    }
    for trace in chosen {
        audit.audit_stream(trace, archived(trace.stream), &mut |done| progress(done, expected)).await?;
    }
    audit.check_store_wide_rules().await?;
    audit.check_cursors(&streams).await?;
    audit.check_sources().await?;
    audit.check_key_successions().await?;
    if epochs::status_in_snapshot(audit.snapshot).await?.is_halted() {
        let found = "a loss that halts all nodes; see `bowline rewind status`";
        audit.report.findings.add(StoreAuditFinding::new(
            AuditFindingKind::Part("rewind"),
            "all acknowledged data",
            found,
        ));
    }
    audit.report.findings.sort();
    Ok(audit.report)
}

/// The state of a running audit.
struct StoreAuditor<'s> {
    snapshot: &'s mut dyn StoreSnapshot,
    scope: AuditScope,
    keys: AuditKeyCache,
    report: AuditReport,
}

impl<'s> StoreAuditor<'s> {
    async fn new(snapshot: &'s mut dyn StoreSnapshot, scope: AuditScope) -> Result<Self, StoreError> {
        let report = AuditReport {
            engine: snapshot.engine(),
            schema_version: snapshot.schema_version(),
            streams: 0,
            events: 0,
            erased_events: 0,
            archived_events: 0,
            archive_files: Vec::new(),
            signatures: 0,
            commitments: 0,
            cursors: 0,
            sources: 0,
            findings: StoreAuditFindings::default(),
            warnings: StoreAuditFindings::default(),
        };
        let keys = AuditKeyCache::new(snapshot.sequencer_keys().await?);
        Ok(Self { snapshot, scope, keys, report })
    }

    /// Runs the engine's own check of its files and indexes.
    async fn check_engine_integrity(&mut self) -> Result<(), StoreError> {
        for problem in self.snapshot.engine_problems(FINDINGS_MAX).await? {
            self.report.findings.add(StoreAuditFinding {
                stream: problem.stream,
                subject: problem.check.to_owned(),
                ..StoreAuditFinding::new(AuditFindingKind::Engine, problem.expected, problem.found)
            });
        }
        Ok(())
    }

    /// Audits one stream from its first sequence number to its last.
    async fn audit_stream(
        &mut self,
        trace: &SnapshotStreamSummary,
        archived: u64,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), StoreError> {
        self.report.streams += 1;
        self.check_stream_counter(trace);
        let stream = trace.stream;
        let events_before = self.report.events;
        let mut pass = StreamAuditProgress {
            next: 1,
            last_time: None,
            coverage: CommitmentCoverage::new(stream, trace.last_event, COVERING_COMMITMENTS_MAX),
        };
        self.check_commitment_chain(stream).await?;
        Box::pin(self.audit_archived(&mut pass, archived)).await?;
        let mut page = self.snapshot.events(stream, 0, PAGE_EVENTS, PAGE_BYTES).await?;
        while let Some(last) = page.last().map(|event| event.sequence_number) {
            let keys = self.keys.load_for_page(&mut *self.snapshot, &page, self.scope.quick).await?;
            for finding in
                hybrid::audit_hybrid_signatures(&mut *self.snapshot, &page, self.scope.quick).await?
            {
                self.report.findings.add(finding);
            }
            let erasures = erased::load_erasure_records(&mut *self.snapshot, stream, &page).await?;
            // Read the next page while the cores verify this one.
            let verification = bowline_runtime::spawn_blocking(move || audit_page(page, &erasures, &keys));
            let next = self.snapshot.events(stream, last + 1, PAGE_EVENTS, PAGE_BYTES).await;
            let results = verification.await.map_err(|e| StoreError::Internal(e.to_string()))?;
            for event in results {
                self.check_event_position(stream, event, &mut pass).await?;
            }
            progress(self.report.events);
            page = next?;
        }
        self.open_covering_commitments(&mut pass, u64::MAX).await?;
        self.report.commitments += pass.coverage.commitments();
        self.check_row_count(trace, self.report.events - events_before);
        Ok(())
    }

    /// Checks the stream's commitments in the order in which they were created.
    async fn check_commitment_chain(&mut self, stream: StreamId) -> Result<(), StoreError> {
        let mut chain = CommitmentChainChecker::default();
        let mut after = 0;
        loop {
            let page = self.snapshot.chain(stream, after, PAGE_COMMITMENTS).await?;
            let Some(last) = page.last().map(|last| last.chain_position) else { return Ok(()) };
            for finding in page.into_iter().filter_map(|trace| chain.check_next(stream, trace)) {
                self.report.findings.add(finding);
            }
            after = last;
        }
    }

    /// Compares the number of rows in the index with that in the table.
    fn check_row_count(&mut self, trace: &SnapshotStreamSummary, read: u64) {
        if let Some(rows) = trace.rows.filter(|rows| *rows != read) {
            let expected = format!("{rows} events by the primary key's index, as the table has");
            let finding = StoreAuditFinding::in_stream(
                trace.stream,
                AuditFindingKind::Engine,
                expected,
                format!("{read} events"),
            );
            self.report.findings.add(StoreAuditFinding { subject: "index_count".to_owned(), ..finding });
        }
    }

    fn check_stream_counter(&mut self, trace: &SnapshotStreamSummary) {
        let last = trace.last_event;
        if trace.counter.unwrap_or(0) != last {
            let found = trace.counter.map_or_else(|| "no counter".to_owned(), |counter| counter.to_string());
            let finding = StoreAuditFinding::in_stream(
                trace.stream,
                AuditFindingKind::Counter,
                last.to_string(),
                found,
            );
            self.report
                .findings
                .add(StoreAuditFinding { subject: "the last event's number".to_owned(), ..finding });
        }
        if trace.last_leaf > last {
            let found = format!("a leaf {}", trace.last_leaf);
            let expected = format!("no leaf beyond event {last}");
            self.report.findings.add(
                StoreAuditFinding::in_stream(trace.stream, AuditFindingKind::Leaf, expected, found)
                    .at_sequence_number(trace.last_leaf),
            );
        }
    }

    /// Runs the checks that depend on an event's neighbours: its sequence number, its time and the
    /// commitments that cover it.
    async fn check_event_position(
        &mut self,
        stream: StreamId,
        event: EventAuditResult,
        pass: &mut StreamAuditProgress,
    ) -> Result<(), StoreError> {
        self.report.events += 1;
        self.report.erased_events += u64::from(event.is_erased);
        self.report.signatures += u64::from(event.signatures);
        let number = event.sequence_number;
        let findings = &mut self.report.findings;
        if number < pass.next {
            let expected = format!("nothing before event {}", pass.next);
            findings.add(
                StoreAuditFinding::in_stream(stream, AuditFindingKind::Number, expected, number.to_string())
                    .at_sequence_number(number),
            );
        } else if number > pass.next {
            let found = match number - pass.next {
                1 => format!("{number} in its place"),
                _ => format!("{number} in its place, {} events are missing", number - pass.next),
            };
            findings.add(
                StoreAuditFinding::in_stream(stream, AuditFindingKind::Number, pass.next.to_string(), found)
                    .at_sequence_number(pass.next),
            );
        }
        if let (Some(before), Some(time)) = (pass.last_time, event.sequenced_at)
            && time < before
        {
            let expected = format!("not before {before}");
            findings.add(
                StoreAuditFinding::in_stream(stream, AuditFindingKind::Time, expected, time.to_string())
                    .at_sequence_number(number),
            );
        }
        for finding in event.findings {
            findings.add(StoreAuditFinding { stream: Some(stream), ..finding.at_sequence_number(number) });
        }
        if let Some(warning) = event.warning {
            self.report
                .warnings
                .add(StoreAuditFinding { stream: Some(stream), ..warning.at_sequence_number(number) });
        }
        self.open_covering_commitments(pass, number).await?;
        pass.coverage.add_leaf(number, event.leaf, &mut self.report.findings);
        pass.last_time = event.sequenced_at.or(pass.last_time);
        pass.next = pass.next.max(number.saturating_add(1));
        Ok(())
    }

    /// Opens the commitments that begin at or before `number`.
    async fn open_covering_commitments(
        &mut self,
        pass: &mut StreamAuditProgress,
        number: u64,
    ) -> Result<(), StoreError> {
        // Drain the queue first: the next page may start with a correction of the same range.
        pass.coverage.open_through(number, &mut self.report.findings);
        while let Some(after) = pass.coverage.next_page_cursor() {
            let stream = pass.coverage.stream();
            let page: Vec<SnapshotCommitmentRow> =
                self.snapshot.commitments(stream, after, PAGE_COMMITMENTS).await?;
            pass.coverage.queue(page, PAGE_COMMITMENTS);
            pass.coverage.open_through(number, &mut self.report.findings);
        }
        Ok(())
    }

    /// Runs the checks that cover all events with a single query each.
    async fn check_store_wide_rules(&mut self) -> Result<(), StoreError> {
        for found in self.snapshot.entity_version_gaps(self.scope.stream, FINDINGS_MAX).await? {
            let finding = StoreAuditFinding::in_stream(
                found.stream,
                AuditFindingKind::EntityVersion,
                found.expected.to_string(),
                found.found.to_string(),
            );
            let subject = format!("{}/{}", found.entity_type, found.entity_id);
            self.report
                .findings
                .add(StoreAuditFinding { subject, ..finding }.at_sequence_number(found.sequence_number));
        }
        for found in self.snapshot.repeated_ids(self.scope.stream, FINDINGS_MAX).await? {
            let there =
                format!("{} events, {} the first and {} the last", found.count, found.first, found.last);
            let finding = StoreAuditFinding::in_stream(
                found.stream,
                AuditFindingKind::RepeatedId,
                "one event".to_owned(),
                there,
            );
            let subject = format!("{} {}", found.kind, found.id);
            self.report.findings.add(StoreAuditFinding { subject, ..finding }.at_sequence_number(found.last));
        }
        if self.scope.stream.is_none() {
            self.check_records().await?;
        }
        self.check_subsystems().await
    }

    /// Checks that every stored record can be decoded.
    async fn check_records(&mut self) -> Result<(), StoreError> {
        for column in crate::subsystem_list::encoded_columns() {
            let scan = column.scan_snapshot(self.snapshot).await?;
            if let Some(first) = scan.first_damaged {
                let found = format!("{} damaged, the first with {} {first}", scan.damaged, column.key);
                let finding = StoreAuditFinding::new(
                    AuditFindingKind::Part("record"),
                    "records that can be decoded",
                    found,
                );
                let subject = format!("{}.{}", column.table, column.column);
                self.report.findings.add(StoreAuditFinding { subject, ..finding });
            }
        }
        Ok(())
    }

    /// Collects the faults that subsystems find in their own tables.
    async fn check_subsystems(&mut self) -> Result<(), StoreError> {
        for part in default_subsystems() {
            for fault in part.audit(self.snapshot, self.scope.stream, FINDINGS_MAX).await? {
                self.report.findings.add(StoreAuditFinding::from_subsystem_fault(fault));
            }
        }
        Ok(())
    }

    /// Checks the rules that apply to every kind of source. Subsystems check their own additional rules.
    async fn check_sources(&mut self) -> Result<(), StoreError> {
        let only = self.scope.stream;
        for trace in self.snapshot.sources().await? {
            // A source without a stream is a fault of the store as a whole.
            if trace.stream.is_some_and(|(stream, _)| only.is_some_and(|only| only != stream)) {
                continue;
            }
            self.report.sources += 1;
            trace.inconsistencies().into_iter().for_each(|found| self.report_source_inconsistency(found));
        }
        Ok(())
    }

    fn report_source_inconsistency(&mut self, found: SourceInconsistency) {
        let SourceInconsistency { source, stream, sequence_number, expected, found } = found;
        let subject = format!("source {source}");
        let finding = StoreAuditFinding {
            subject,
            ..StoreAuditFinding::new(AuditFindingKind::Source, expected, found)
        };
        self.report.findings.add(StoreAuditFinding { stream, sequence_number, ..finding });
    }

    async fn check_cursors(&mut self, streams: &[SnapshotStreamSummary]) -> Result<(), StoreError> {
        for cursor in self.snapshot.cursors().await? {
            if self.scope.stream.is_some_and(|only| only != cursor.stream) {
                continue;
            }
            self.report.cursors += 1;
            let at = streams.binary_search_by(|trace| trace.stream.cmp(&cursor.stream));
            let trace = at.ok().and_then(|at| streams.get(at));
            let head = trace.map_or(0, |trace| trace.counter.unwrap_or(0).max(trace.last_event));
            if cursor.sequence_number > head {
                let expected = format!("{head} at most");
                let found = cursor.sequence_number.to_string();
                let finding =
                    StoreAuditFinding::in_stream(cursor.stream, AuditFindingKind::Cursor, expected, found);
                let subject = format!("follower {}", cursor.follower);
                self.report
                    .findings
                    .add(StoreAuditFinding { subject, ..finding }.at_sequence_number(cursor.sequence_number));
            }
        }
        Ok(())
    }
}

/// The progress of a scan over one stream.
struct StreamAuditProgress {
    /// The sequence number that the next event must have.
    next: u64,
    last_time: Option<Timestamp>,
    coverage: CommitmentCoverage,
}

fn audit_page(
    page: Vec<SnapshotEventRow>,
    erasures: &BTreeMap<u64, String>,
    keys: &Arc<AuditPageKeys>,
) -> Vec<EventAuditResult> {
    page.into_par_iter().map(|trace| event::audit_event(trace, erasures, keys)).collect()
}
