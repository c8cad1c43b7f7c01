//! Checks on what only the store knows: its rows, locks, connections and tables.
//!
//! A missing fact skips only the check that needs it. Each suggested fix is a statement or command that an
//! operator can paste, with the IDs filled in.

use bowline_runtime::{CheckFinding, Fact};
use bowline_store::{BackendActivity, CommitmentRecord, LetterStatus, StoreFacts};
use bowline_types::EngineKind;
use bowline_ves::Commitment;

use super::facts::EventLogFacts;
use super::{format_bytes, percent, threshold};

/// The maximum number of items of one kind that a finding lists.
const LISTED_ITEMS_MAX: usize = 5;

/// Returns one fact about the store, or the finding to report if it is unavailable.
fn store_fact<T>(
    facts: &EventLogFacts,
    pick: impl FnOnce(&StoreFacts) -> &Fact<T>,
) -> Result<&T, CheckFinding> {
    let store =
        facts.store.as_ref().map_err(|reason| CheckFinding::skipped(format!("no store: {reason}")))?;
    pick(store).as_ref().map_err(|reason| StoreFacts::missing_fact_finding(reason))
}

pub(super) fn database_file(facts: &EventLogFacts) -> CheckFinding {
    match store_fact(facts, |store| &store.damage) {
        Ok(None) => CheckFinding::ok("every page of the file is intact").with_evidence("quick_check", "ok"),
        Ok(Some(damage)) => CheckFinding::fail(
            "the database's file is damaged: events may be missing, and it cannot be backed up",
            "stop the node, keep a copy of the file, then `bowline backup list` and `bowline backup restore --replace`",
        )
        .with_threshold_evidence("quick_check", damage, "ok"),
        Err(skipped) => skipped,
    }
}

pub(super) fn migrations(facts: &EventLogFacts) -> CheckFinding {
    let schema = match store_fact(facts, |store| &store.schema) {
        Ok(schema) => schema,
        Err(skipped) => return skipped,
    };
    let finding = match schema.found.cmp(&schema.known) {
        std::cmp::Ordering::Equal if schema.is_usable => CheckFinding::ok("the schema matches this binary"),
        std::cmp::Ordering::Equal | std::cmp::Ordering::Less => {
            CheckFinding::fail("the database has pending migrations", "bowline migrate")
        }
        std::cmp::Ordering::Greater if schema.is_usable => CheckFinding::warn(
            "a newer release has migrated the database; this one can use it, but cannot back it up",
            "finish the upgrade on every node",
        ),
        std::cmp::Ordering::Greater => CheckFinding::fail(
            "the database was migrated by a newer binary",
            "run the newer binary, on every node",
        ),
    };
    finding.with_threshold_evidence("version", schema.found, schema.known)
}

pub(super) fn lock_contention(facts: &EventLogFacts) -> CheckFinding {
    let activity = match store_fact(facts, |store| &store.activity) {
        Ok(activity) => activity,
        Err(skipped) => return skipped,
    };
    let waiting: Vec<&BackendActivity> = activity.iter().filter(|a| a.waits_for_lock).collect();
    let blockers = waiting.iter().flat_map(|waiter| &waiter.blocked_by);
    let blocker = blockers.copied().find(|pid| !waiting.iter().any(|waiter| waiter.pid == *pid));
    let longest = waiting.iter().map(|waiter| waiter.secs).fold(0.0, f64::max);
    let oldest = activity.first().map_or(0.0, |first| first.secs);
    let finding = if longest >= threshold::BLOCKING_FAIL_SECS {
        let who = blocker.map_or_else(|| "PID".to_owned(), |pid| pid.to_string());
        CheckFinding::fail(
            format!("{} statements are waiting for a lock that another transaction holds", waiting.len()),
            format!(
                "psql \"$DATABASE_URL\" -c 'SELECT pg_terminate_backend({who})'; then batch events, or divide hot streams"
            ),
        )
    } else if oldest >= threshold::TRANSACTION_WARN_SECS {
        let pid = activity.first().map_or(0, |first| first.pid);
        CheckFinding::warn(
            "a long-running transaction is blocking vacuum",
            format!("psql \"$DATABASE_URL\" -c 'SELECT pg_cancel_backend({pid})' if it is not wanted"),
        )
    } else {
        CheckFinding::ok("no long-running or blocked statements")
    };
    let finding = finding
        .with_threshold_evidence(
            "waiting for a lock",
            format!("{}, {longest:.1} s", waiting.len()),
            format!("{} s", threshold::BLOCKING_FAIL_SECS),
        )
        .with_threshold_evidence(
            "longest transaction",
            format!("{oldest:.1} s"),
            format!("{} s", threshold::TRANSACTION_WARN_SECS),
        );
    activity.iter().take(LISTED_ITEMS_MAX).fold(finding, |finding, a| {
        let blocked =
            if a.blocked_by.is_empty() { String::new() } else { format!(", blocked by {:?}", a.blocked_by) };
        finding.with_evidence(
            format!("pid {}", a.pid),
            format!("{} {:.1} s{blocked}: {}", a.application, a.secs, a.query),
        )
    })
}

pub(super) fn counter_locks(facts: &EventLogFacts) -> CheckFinding {
    let locks = match store_fact(facts, |store| &store.counter_locks) {
        Ok(locks) => locks,
        Err(skipped) => return skipped,
    };
    let held = locks.iter().filter(|lock| lock.granted);
    let worst = held.max_by(|left, right| left.secs.total_cmp(&right.secs));
    let fix = |pid: i32| format!("psql \"$DATABASE_URL\" -c 'SELECT pg_terminate_backend({pid})'");
    let finding = match worst {
        Some(lock) if lock.secs >= threshold::BLOCKING_FAIL_SECS && lock.blocks > 0 => CheckFinding::fail(
            format!(
                "process {} holds stream counter locks while {} others wait: these streams are stalled",
                lock.pid, lock.blocks
            ),
            fix(lock.pid),
        ),
        Some(lock) if lock.secs >= threshold::TRANSACTION_WARN_SECS => CheckFinding::warn(
            format!(
                "process {} has held stream counter locks for a long time: no process can append to these streams",
                lock.pid
            ),
            fix(lock.pid),
        ),
        _ => CheckFinding::ok("the streams' counters are held no longer than a commit takes"),
    };
    let finding = finding.with_threshold_evidence(
        "longest hold",
        format!("{:.1} s", worst.map_or(0.0, |lock| lock.secs)),
        format!(
            "{} s with others waiting, {} s without",
            threshold::BLOCKING_FAIL_SECS,
            threshold::TRANSACTION_WARN_SECS
        ),
    );
    locks.iter().take(LISTED_ITEMS_MAX).fold(finding, |finding, lock| {
        let state = if lock.granted { "holds" } else { "waits" };
        finding.with_evidence(
            format!("pid {}", lock.pid),
            format!("{} {state}, {:.1} s, blocks {}", lock.application, lock.secs, lock.blocks),
        )
    })
}

pub(super) fn db_connections(facts: &EventLogFacts) -> CheckFinding {
    let connections = match store_fact(facts, |store| &store.connections) {
        Ok(connections) => connections,
        Err(skipped) => return skipped,
    };
    let used = percent(connections.used, connections.max);
    let fix = "lower MAX_DB_CONNECTIONS on the nodes, end idle connections, or `ALTER SYSTEM SET max_connections = 200` and restart PostgreSQL";
    let finding = if used >= threshold::CONNECTIONS_FAIL_PERCENT {
        CheckFinding::fail("the server is about to refuse connections", fix)
    } else if used >= threshold::CONNECTIONS_WARN_PERCENT {
        CheckFinding::warn("the server is running low on connections", fix)
    } else {
        CheckFinding::ok("the server has connections available")
    };
    finding
        .with_threshold_evidence(
            "used",
            format!("{} of {} ({used} %)", connections.used, connections.max),
            format!("{} %", threshold::CONNECTIONS_WARN_PERCENT),
        )
        .with_evidence("idle for ten minutes", connections.long_idle)
}

pub(super) fn sequence_gaps(facts: &EventLogFacts) -> CheckFinding {
    let streams = match store_fact(facts, |store| &store.streams) {
        Ok(streams) => streams,
        Err(skipped) => return skipped,
    };
    let scanned: u64 = streams.iter().map(|stream| stream.head + 1 - stream.scanned_from).sum();
    let inconsistent: Vec<_> =
        streams.iter().filter(|stream| !stream.gaps.is_empty() || stream.last > stream.head).collect();
    let finding = match inconsistent.first() {
        Some(first) => CheckFinding::fail(
            "a stream's sequence numbers are missing or exceed its counter: rows were modified outside Bowline",
            format!(
                "stop appending to stream {}, leave the database unchanged, restore the last backup to a separate \
                 location and compare with `bowline export`",
                first.stream
            ),
        ),
        None => CheckFinding::ok("sequence numbers have no gaps"),
    };
    let finding = finding.with_threshold_evidence(
        "events looked at",
        format!("{scanned} in {} streams", streams.len()),
        "any gap",
    );
    inconsistent.iter().take(LISTED_ITEMS_MAX).fold(finding, |finding, stream| {
        let gaps: Vec<String> = stream
            .gaps
            .iter()
            .take(LISTED_ITEMS_MAX)
            .map(|(first, last)| format!("{first} to {last}"))
            .collect();
        let beyond = if stream.last > stream.head {
            format!(" last {} beyond head {}", stream.last, stream.head)
        } else {
            String::new()
        };
        finding.with_evidence(
            format!("stream {}", stream.stream),
            format!("missing {}{beyond}", gaps.join(", ")),
        )
    })
}

pub(super) fn commitments(facts: &EventLogFacts) -> CheckFinding {
    let chains = match store_fact(facts, |store| &store.chains) {
        Ok(chains) => chains,
        Err(skipped) => return skipped,
    };
    let count: usize = chains.iter().map(|chain| chain.commitments.len()).sum();
    let mut broken: Vec<(&Commitment, String)> = Vec::new();
    for chain in chains {
        let mut before: Option<&Commitment> = None;
        let mut committed_end: Option<u64> = None;
        for (place, CommitmentRecord { commitment, chain: mark, .. }) in chain.commitments.iter().enumerate()
        {
            // A correction continues the chain but not the sequence range. The commitment that follows a
            // corrected one is not checked against it.
            let end = if commitment.corrects.is_none() { committed_end } else { None };
            let sequence_end = end.unwrap_or(commitment.sequence_start.saturating_sub(1));
            let chained = match before {
                Some(before) => commitment.follows(Some(&Commitment { sequence_end, ..before.clone() })),
                None if place == 0 && chain.is_complete => commitment.follows(None),
                None => Ok(()),
            };
            let is_corrected = mark.corrected_by.is_some();
            if let Err(problem) = commitment.check().and(chained)
                && !is_corrected
            {
                broken.push((commitment, problem.to_string()));
            }
            before = (!is_corrected).then_some(commitment);
            if commitment.corrects.is_none() {
                committed_end = Some(commitment.sequence_end);
            }
        }
    }
    let finding = match broken.first() {
        Some((commitment, _)) => CheckFinding::fail(
            "a stored commitment is inconsistent: its row was modified outside Bowline. Never delete it: that would \
             break the chain for everyone who has its successors",
            format!(
                "bowline commitments check --tenant {} --store {}; then bowline commitments correct {} --reason TEXT",
                commitment.stream.tenant_id, commitment.stream.store_id, commitment.batch_id
            ),
        ),
        None => CheckFinding::ok("commitments are linked and their state roots are correct"),
    };
    let finding = finding.with_threshold_evidence(
        "commitments looked at",
        format!("{count} in {} streams", chains.len()),
        "any inconsistency",
    );
    broken.iter().take(LISTED_ITEMS_MAX).fold(finding, |finding, (commitment, problem)| {
        let start = commitment.sequence_start;
        let end = commitment.sequence_end;
        finding.with_evidence(
            format!("commitment {}", commitment.batch_id),
            format!("{start} to {end}: {problem}"),
        )
    })
}

pub(super) fn commitment_lag(facts: &EventLogFacts) -> CheckFinding {
    let streams = match store_fact(facts, |store| &store.streams) {
        Ok(streams) => streams,
        Err(skipped) => return skipped,
    };
    // A stream may have no commitments at all: none is made unless a client or the settings ask for it.
    let committed = streams.iter().filter(|stream| stream.committed > 0);
    let Some(worst) = committed.max_by_key(|stream| stream.head.saturating_sub(stream.committed)) else {
        return CheckFinding::ok("no stream has commitments").with_evidence("streams", streams.len());
    };
    let uncommitted = worst.head.saturating_sub(worst.committed);
    let waited = |since: bowline_types::Timestamp| {
        u64::try_from(facts.now.micros().saturating_sub(since.micros()) / 1_000_000).unwrap_or(0)
    };
    let secs = worst.uncommitted_since.map_or(0, waited);
    let create = format!(
        "bowline commitments create --tenant {} --store {}; or line.commitments.auto: unclaimed in the settings",
        worst.stream.tenant_id, worst.stream.store_id
    );
    let finding = if uncommitted >= threshold::UNCOMMITTED_EVENTS {
        CheckFinding::warn("many events are uncommitted, so the next commitment will be slow", create)
    } else if secs >= threshold::UNCOMMITTED_SECS {
        CheckFinding::warn("events have been uncommitted for a long time", create)
    } else {
        CheckFinding::ok("commitments are keeping up")
    };
    finding
        .with_threshold_evidence(
            "uncommitted in the stream that is furthest behind",
            uncommitted,
            threshold::UNCOMMITTED_EVENTS,
        )
        .with_threshold_evidence(
            "its oldest",
            format!("{secs} s"),
            format!("{} s", threshold::UNCOMMITTED_SECS),
        )
        .with_evidence("stream", worst.stream)
        .with_evidence("p99 of commitment creation", format_commit_latency(facts))
}

/// Formats the p99 time to create a commitment, if the node reports it.
fn format_commit_latency(facts: &EventLogFacts) -> String {
    let p99 = facts.metrics.as_ref().ok().and_then(|metrics| metrics.commitment_seconds.quantile(0.99));
    p99.map_or_else(|| "not known".to_owned(), |seconds| format!("{:.0} ms", seconds * 1_000.0))
}

pub(super) fn dead_letters(facts: &EventLogFacts) -> CheckFinding {
    let letters = match store_fact(facts, |store| &store.dead_letters) {
        Ok(letters) => letters,
        Err(skipped) => return skipped,
    };
    let open = letters.iter().filter(|letter| letter.status != LetterStatus::Resolved);
    let count: u64 = open.map(|letter| letter.count).sum();
    let finding = match count > 0 {
        true => CheckFinding::warn(
            "rejected events are awaiting review",
            "bowline dead-letters list; fix the cause; bowline dead-letters retry --all, or have an inbound sender deliver again",
        ),
        false => CheckFinding::ok("no rejected events are awaiting review"),
    };
    let finding = finding.with_threshold_evidence("unresolved", count, 1);
    letters.iter().fold(finding, |finding, letter| {
        let oldest = letter.oldest.map(|oldest| format!(", the oldest from {oldest}")).unwrap_or_default();
        finding.with_evidence(letter.status.as_str(), format!("{}{oldest}", letter.count))
    })
}

pub(super) fn tables(facts: &EventLogFacts) -> CheckFinding {
    let tables = match store_fact(facts, |store| &store.tables) {
        Ok(tables) => tables,
        Err(skipped) => return skipped,
    };
    let embedded = facts.store.as_ref().is_ok_and(|store| store.engine == EngineKind::Sqlite);
    let large = |rows: u64| embedded || rows >= threshold::TABLE_ROWS_MIN;
    let bloated = tables.iter().find(|table| {
        large(table.rows + table.dead_rows)
            && percent(table.dead_rows, table.rows + table.dead_rows) > threshold::DEAD_ROWS_PERCENT
    });
    let stale = tables.iter().find(|table| {
        !embedded
            && large(table.rows)
            && (table.analyzed_at.is_none() || percent(table.changed_rows, table.rows) > 50)
    });
    let finding = if let Some(table) = bloated {
        CheckFinding::warn(
            format!("{} has a large amount of unused space", table.name),
            match embedded {
                true => "stop the node, then: sqlite3 DATA/bowline.db VACUUM".to_owned(),
                false => format!("psql \"$DATABASE_URL\" -c 'VACUUM ANALYZE {};'", table.name),
            },
        )
    } else if let Some(table) = stale {
        let fix = format!("psql \"$DATABASE_URL\" -c 'ANALYZE {};'", table.name);
        CheckFinding::warn(format!("the planner lacks current statistics for {}", table.name), fix)
    } else {
        CheckFinding::ok("tables are clean")
    };
    let total: u64 = tables.iter().map(|table| table.bytes).sum();
    let finding = finding.with_threshold_evidence(
        "dead rows or pages",
        bloated.map_or(0, |t| t.dead_rows),
        format!("{} %", threshold::DEAD_ROWS_PERCENT),
    );
    let finding = finding.with_evidence("size", format_bytes(total));
    tables.iter().filter(|table| table.bytes > 0).take(LISTED_ITEMS_MAX).fold(finding, |finding, table| {
        let what = if embedded { "pages" } else { "rows" };
        let analyzed = table.analyzed_at.map(|at| format!(", analyzed {at}")).unwrap_or_default();
        finding.with_evidence(
            table.name.clone(),
            format!(
                "{}, {} {what}, {} dead{analyzed}",
                format_bytes(table.bytes),
                table.rows,
                table.dead_rows
            ),
        )
    })
}

pub(super) fn indexes(facts: &EventLogFacts) -> CheckFinding {
    let indexes = match store_fact(facts, |store| &store.indexes) {
        Ok(indexes) => indexes,
        Err(skipped) => return skipped,
    };
    let missing: Vec<&str> = indexes.iter().filter(|i| !i.usable).map(|i| i.name.as_str()).collect();
    let unused: Vec<_> = indexes
        .iter()
        .filter(|i| i.scans == Some(0) && !i.unique && i.bytes >= threshold::UNUSED_INDEX_BYTES)
        .collect();
    let finding = if !missing.is_empty() {
        CheckFinding::fail(
            "indexes are missing or unusable: reads scan whole tables",
            format!(
                "CREATE INDEX as the migrations have it, or for one that is there and unusable: \
                 psql \"$DATABASE_URL\" -c 'REINDEX INDEX CONCURRENTLY {}'",
                missing.first().copied().unwrap_or_default()
            ),
        )
    } else if let Some(index) = unused.first() {
        CheckFinding::warn(
            format!("{} is large and has not been used since statistics collection began", index.name),
            "none needed; an index that your queries do not use can be dropped after a month without scans",
        )
    } else {
        CheckFinding::ok("all of the schema's indexes are present")
    };
    let finding = finding
        .with_threshold_evidence(
            "missing or unusable",
            if missing.is_empty() { "none".to_owned() } else { missing.join(", ") },
            "any",
        )
        .with_threshold_evidence("unused and large", unused.len(), 1);
    indexes.iter().filter(|i| i.scans.is_some()).take(LISTED_ITEMS_MAX).fold(finding, |finding, index| {
        finding.with_evidence(
            index.name.clone(),
            format!("{} scans, {}", index.scans.unwrap_or(0), format_bytes(index.bytes)),
        )
    })
}

pub(super) fn backups(facts: &EventLogFacts) -> CheckFinding {
    let backup = match &facts.backup {
        Ok(backup) => backup,
        Err(reason) => return CheckFinding::skipped(reason),
    };
    let fix = "bowline backup create --destination DESTINATION";
    let Some(newest) = backup.newest else {
        return CheckFinding::fail("there is no backup", fix).with_threshold_evidence(
            "newest",
            format!("none in {}", backup.location),
            "1 day",
        );
    };
    let age = u64::try_from(facts.now.micros().saturating_sub(newest.micros()) / 1_000_000).unwrap_or(0);
    let finding = if age >= threshold::BACKUP_FAIL_SECS {
        CheckFinding::fail("the newest backup is old", fix)
    } else if age >= threshold::BACKUP_WARN_SECS {
        CheckFinding::warn("the newest backup is older than a day", fix)
    } else if backup.lacks_keys {
        CheckFinding::warn("the newest backup has no key files, so it cannot recover a lost machine", fix)
    } else if backup.needs_recovery_key {
        CheckFinding::ok(
            "the newest backup is less than a day old; a new machine also needs your copy of recovery.key",
        )
    } else {
        CheckFinding::ok("the newest backup is less than a day old")
    };
    finding
        .with_threshold_evidence(
            "newest",
            format!("{newest}, {} h ago", age / 3_600),
            format!("{} h", threshold::BACKUP_WARN_SECS / 3_600),
        )
        .with_evidence("looked in", &backup.location)
}
