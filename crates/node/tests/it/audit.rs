//! Tests that the audit finds nothing in a healthy store, and correctly identifies each kind of corruption
//! made by direct SQL.
//!
//! Each corruption is applied to a copy of one healthy store, and must produce exactly the expected findings.

use std::sync::Arc;

use bowline_anchor::tables::{
    AnchorReportOutcome, AnchorSend, AnchorSendChange, AnchorSendOrigin, AnchorSendState, AnchorTarget,
    MinedTransactionInfo, ReportedAnchor,
};
use bowline_event_log::{CommitmentService, CorrectionRequest};
use bowline_node::{AuditFindingKind, AuditReport, AuditScope, audit};
use bowline_runtime::SystemClock;
use bowline_types::{EvmAddress, EvmHash, StreamId};
use bowline_ves::{Commitment, Hash, Tree};
use uuid::Uuid;

use crate::database::{
    FixtureEventWriter, FixtureStreams, TestDatabase, TestEngine, at, commit, new_database, populate_store,
};

/// A corruption of a store, and the exact findings that it must produce.
struct StoreCorruption {
    sqlite: String,
    postgres: String,
    expected_findings: Vec<(AuditFindingKind, Option<u64>)>,
}

/// Returns a corruption with one statement per engine and a single expected finding.
fn corruption(sqlite: String, postgres: String, kind: AuditFindingKind, number: u64) -> StoreCorruption {
    StoreCorruption { sqlite, postgres, expected_findings: vec![(kind, Some(number))] }
}

/// Builds corruptions that update one row of a stream, for both engines.
struct RowCorruptionBuilder {
    stream: StreamId,
}

impl RowCorruptionBuilder {
    /// Returns the SQL condition that selects the stream's rows whose `column` equals `number`.
    fn row(&self, engine: TestEngine, column: &str, number: u64) -> String {
        let hex = |id: uuid::Uuid| id.simple().to_string();
        let tenant = hex(self.stream.tenant_id.uuid());
        let store = hex(self.stream.store_id.uuid());
        match engine {
            TestEngine::Sqlite => {
                let stream_no = format!(
                    "(SELECT stream_no FROM streams WHERE tenant_id = x'{tenant}' AND store_id = x'{store}')"
                );
                match column {
                    "position" => format!("position = ({stream_no} << 40) + {number}"),
                    _ => format!("stream_no = {stream_no} AND {column} = {number}"),
                }
            }
            TestEngine::Postgres => {
                let column = if column == "position" { "sequence_number" } else { column };
                format!("tenant_id = '{tenant}' AND store_id = '{store}' AND {column} = {number}")
            }
        }
    }

    /// Overwrites a column of an event.
    fn event(&self, number: u64, sqlite: &str, postgres: &str, kind: AuditFindingKind) -> StoreCorruption {
        self.set("ves_events", "position", number, sqlite, postgres, kind)
    }

    fn set(
        &self,
        table: &str,
        column: &str,
        number: u64,
        sqlite: &str,
        postgres: &str,
        kind: AuditFindingKind,
    ) -> StoreCorruption {
        let update = |engine, assignment: &str| {
            format!("UPDATE {table} SET {assignment} WHERE {}", self.row(engine, column, number))
        };
        corruption(update(TestEngine::Sqlite, sqlite), update(TestEngine::Postgres, postgres), kind, number)
    }

    /// Overwrites a binary column of an event with `bytes` zero bytes.
    fn zeros(&self, number: u64, column: &str, bytes: u64, kind: AuditFindingKind) -> StoreCorruption {
        let [sqlite, postgres] = zeros(column, bytes);
        self.event(number, &sqlite, &postgres, kind)
    }

    fn commitment(&self, start: u64, column: &str, bytes: u64, kind: AuditFindingKind) -> StoreCorruption {
        let [sqlite, postgres] = zeros(column, bytes);
        self.set("ves_commitments", "sequence_start", start, &sqlite, &postgres, kind)
    }
}

fn zeros(column: &str, bytes: u64) -> [String; 2] {
    [format!("{column} = zeroblob({bytes})"), format!("{column} = decode(repeat('00', {bytes}), 'hex')")]
}

fn corruptions(filled: FixtureStreams) -> Vec<StoreCorruption> {
    use AuditFindingKind as Kind;
    let small = RowCorruptionBuilder { stream: filled.small };
    let large = RowCorruptionBuilder { stream: filled.large };
    let both = |sql: &str| (sql.to_owned(), sql.to_owned());
    let mut damages = vec![
        small.event(3, r#"payload = '{"n":99}'"#, r#"payload = '{"n":99}'"#, Kind::PayloadHash),
        // Only a chain's payload may be removed.
        small.event(3, "payload = ''", "payload = ''", Kind::Unreadable),
        small.event(4, "event_type = 'order.paid'", "event_type = 'order.paid'", Kind::SigningHash),
        small.zeros(5, "event_signing_hash", 32, Kind::SigningHash),
        small.zeros(6, "agent_signature", 64, Kind::AgentSignature),
        small.zeros(7, "receipt_hash", 32, Kind::ReceiptHash),
        small.zeros(8, "sequencer_signature", 64, Kind::SequencerSignature),
        small.zeros(9, "receipt_attestation", 64, Kind::Attestation),
        // Only a chain's events may lack these signatures.
        small.event(
            1,
            "sequencer_signature = x'', receipt_attestation = x''",
            "sequencer_signature = '', receipt_attestation = ''",
            Kind::Unreadable,
        ),
        small.event(2, "sequencer_key_version = 77", "sequencer_key_version = 77", Kind::SequencerKey),
        small.zeros(10, "receipt_hash", 5, Kind::Unreadable),
        small.commitment(1, "new_state_root", 32, Kind::Commitment),
        small.commitment(6, "merkle_root", 32, Kind::Commitment),
        small.commitment(6, "prev_state_root", 32, Kind::Commitment),
        large.commitment(1, "upper_levels", 32, Kind::UpperLevels),
        small.commitment(6, "merkle_root", 7, Kind::Unreadable),
    ];
    // The time is attested, so a changed time yields two findings: an invalid attestation and a wrong order.
    let mut late = small.event(
        6,
        "sequenced_at = sequenced_at + 1000000000",
        "sequenced_at = sequenced_at + interval '1000 s'",
        Kind::Attestation,
    );
    late.expected_findings.push((Kind::Time, Some(7)));
    damages.push(late);
    // On SQLite the leaf is one of several in its row.
    let eleventh =
        format!("(SELECT position FROM ves_events WHERE {})", small.row(TestEngine::Sqlite, "position", 11));
    let sqlite = format!(
        "UPDATE ves_leaves SET leaves = unhex(substr(hex(leaves), 1, 64 * ({eleventh} - position)) || hex(zeroblob(32))
             || substr(hex(leaves), 65 + 64 * ({eleventh} - position)))
         WHERE position = (SELECT max(position) FROM ves_leaves WHERE position <= {eleventh})"
    );
    damages.push(StoreCorruption { sqlite, ..small.zeros(11, "leaf", 32, Kind::Leaf) });
    // The entity's next version is then out of sequence too.
    let mut version = small.event(5, "entity_version = 9", "entity_version = 9", Kind::EntityVersion);
    version.expected_findings.push((Kind::EntityVersion, Some(8)));
    damages.push(version);
    // A missing event also leaves a gap in its entity's versions.
    let delete = |engine| format!("DELETE FROM ves_events WHERE {}", small.row(engine, "position", 5));
    damages.push(StoreCorruption {
        sqlite: delete(TestEngine::Sqlite),
        postgres: delete(TestEngine::Postgres),
        expected_findings: vec![(Kind::Number, Some(5)), (Kind::EntityVersion, Some(8))],
    });
    let (sqlite, postgres) =
        both("UPDATE sequence_counters SET current_sequence = 13 WHERE current_sequence = 12");
    damages.push(StoreCorruption { sqlite, postgres, expected_findings: vec![(Kind::Counter, None)] });
    // The last event is gone, and on SQLite its leaf is still there.
    let last = |engine| format!("DELETE FROM ves_events WHERE {}", small.row(engine, "position", 12));
    let sqlite = last(TestEngine::Sqlite);
    let postgres = last(TestEngine::Postgres);
    damages.push(StoreCorruption { sqlite, postgres, expected_findings: vec![(Kind::Counter, None)] });
    let (sqlite, postgres) = both("UPDATE follower_cursors SET sequence_number = 13");
    damages.push(corruption(sqlite, postgres, Kind::Cursor, 13));
    // Deleting the tenant's agent keys yields one finding for each of its events.
    let remove = "DELETE FROM agent_keys WHERE tenant_id = ";
    let keys = |number| (Kind::AgentKey, Some(number));
    damages.push(StoreCorruption {
        sqlite: format!("{remove}x'{}'", "01".repeat(16)),
        postgres: format!("{remove}'{}'", "01".repeat(16)),
        expected_findings: (1..=12).map(keys).collect(),
    });
    // Without the unique index, an ID can appear twice. A changed event ID also invalidates the signing hash
    // and the receipt hash.
    for column in ["event_id", "command_id"] {
        let twice = |engine| {
            format!(
                "DROP INDEX IF EXISTS ves_events_{column};
                 UPDATE ves_events SET {column} = (SELECT {column} FROM ves_events WHERE {}) WHERE {}",
                small.row(engine, "position", 3),
                small.row(engine, "position", 12)
            )
        };
        let mut found = vec![(Kind::RepeatedId, Some(12))];
        if column == "event_id" {
            found.extend([(Kind::SigningHash, Some(12)), (Kind::ReceiptHash, Some(12))]);
        }
        damages.push(StoreCorruption {
            sqlite: twice(TestEngine::Sqlite),
            postgres: twice(TestEngine::Postgres),
            expected_findings: found,
        });
    }
    damages
}

/// Returns commitments that are internally consistent but wrong: one over different leaves, and one with a
/// different previous state root.
async fn forged_commitments(database: &TestDatabase, filled: FixtureStreams) -> Vec<StoreCorruption> {
    let store = database.open().await;
    let last = store.last_commitment(filled.small).await.unwrap().unwrap().commitment;
    let leaves = store.leaves(filled.small, 6, 10).await.unwrap();
    store.close().await;
    let forge = |leaves: Vec<Hash>, prev, kind| {
        let tree = Tree::new(leaves);
        let forged =
            Commitment::seal(last.batch_id, filled.small, &tree, 6, 10, prev, last.committed_at).unwrap();
        let roots = [
            ("merkle_root", forged.merkle_root),
            ("prev_state_root", forged.prev_state_root),
            ("new_state_root", forged.new_state_root),
        ];
        let set = |before: &str, after: &str| {
            let set = roots.map(|(column, root)| format!("{column} = {before}{root}{after}"));
            format!("UPDATE ves_commitments SET {} WHERE sequence_start = 6", set.join(", "))
        };
        corruption(set("x'", "'"), set("decode('", "', 'hex')"), kind, 6)
    };
    let others: Vec<Hash> = leaves.iter().rev().copied().collect();
    vec![
        forge(others, last.prev_state_root, AuditFindingKind::MerkleRoot),
        forge(leaves, Hash::new([5; 32]), AuditFindingKind::Chain),
    ]
}

async fn run_audit(database: &TestDatabase, scope: AuditScope) -> AuditReport {
    let mut snapshot = database.snapshot().await;
    audit(snapshot.as_mut(), scope, &mut |_, _| ()).await.unwrap()
}

fn kinds(report: &AuditReport) -> Vec<(AuditFindingKind, Option<u64>)> {
    let mut found: Vec<_> =
        report.findings.kept().iter().map(|finding| (finding.kind, finding.sequence_number)).collect();
    found.sort_unstable();
    found
}

pub(crate) async fn every_fault_is_found_and_nothing_else(engine: TestEngine) {
    let good = new_database(engine).await;
    let filled = populate_store(&good).await;
    let report = run_audit(&good, AuditScope::default()).await;
    assert_eq!(report.findings.kept(), []);
    assert_eq!((report.streams, report.events, report.signatures), (2, 612, 3 * 612));
    assert_eq!((report.commitments, report.cursors), (3, 1));
    let forged = forged_commitments(&good, filled).await;
    for damage in corruptions(filled).into_iter().chain(forged) {
        // Only the large stream has upper levels. The small one suffices for everything else.
        let is_of_large = damage.expected_findings.contains(&(AuditFindingKind::UpperLevels, Some(1)));
        let stream = Some(if is_of_large { filled.large } else { filled.small });
        let bad = good.copy().await;
        let sql = if engine == TestEngine::Sqlite { &damage.sqlite } else { &damage.postgres };
        bad.execute(sql).await;
        let report = run_audit(&bad, AuditScope { stream, quick: false }).await;
        let mut expected = damage.expected_findings;
        if engine == TestEngine::Sqlite && sql.starts_with("DELETE FROM ves_events") && sql.ends_with("+ 12")
        {
            expected.push((AuditFindingKind::Leaf, Some(12)));
        }
        expected.sort_unstable();
        assert_eq!(kinds(&report), expected, "{sql}\n{:#?}", report.findings.kept());
        for finding in report.findings.kept() {
            assert!(!finding.expected.is_empty() && !finding.found.is_empty(), "{finding:?}");
        }
        bad.remove().await;
    }
    audit_detects_rows_missing_from_an_index(&good, engine).await;
    good.remove().await;
}

/// Checks that the engine's own integrity check reports a row that is missing from an index.
async fn audit_detects_rows_missing_from_an_index(good: &TestDatabase, engine: TestEngine) {
    let bad = good.copy().await;
    bad.execute(match engine {
        // Swap the root pages of two indexes.
        TestEngine::Sqlite => {
            "PRAGMA writable_schema = ON;
             UPDATE sqlite_schema SET rootpage = (
                 SELECT sum(rootpage) FROM sqlite_schema WHERE name IN ('ves_events_type', 'ves_events_entity')
             ) - rootpage WHERE name IN ('ves_events_type', 'ves_events_entity')"
        }
        // Update a row while the index is marked as not ready, so that the index misses the change.
        TestEngine::Postgres => {
            "SET allow_system_table_mods = on;
             UPDATE pg_index SET indisready = false, indisvalid = false WHERE indexrelid = 'ves_events_pkey'::regclass;
             UPDATE ves_events SET leaf = leaf WHERE sequence_number = 12;
             UPDATE pg_index SET indisready = true, indisvalid = true WHERE indexrelid = 'ves_events_pkey'::regclass"
        }
    })
    .await;
    let report = run_audit(&bad, AuditScope { quick: true, ..AuditScope::default() }).await;
    let found_by = |report: &AuditReport| {
        let engine = report.findings.kept().iter().find(|found| found.kind == AuditFindingKind::Engine);
        engine.map(|found| found.subject.clone()).unwrap_or_else(|| panic!("{report:?}"))
    };
    let expected = if engine == TestEngine::Sqlite { "integrity_check" } else { "index_count" };
    assert_eq!(found_by(&report), expected);
    if engine == TestEngine::Postgres {
        // With `amcheck`, the finding names the index.
        bad.execute("CREATE EXTENSION amcheck").await;
        let report = run_audit(&bad, AuditScope { quick: true, ..AuditScope::default() }).await;
        assert_eq!(found_by(&report), "amcheck");
        assert!(report.findings.kept().iter().any(|found| found.expected.contains("index ves_events_pkey")));
    }
    bad.remove().await;
}

pub(crate) async fn audit_respects_stream_scope_and_quick_mode(engine: TestEngine) {
    let database = new_database(engine).await;
    let filled = populate_store(&database).await;
    let rows = RowCorruptionBuilder { stream: filled.small };
    let damage = rows.zeros(8, "sequencer_signature", 64, AuditFindingKind::SequencerSignature);
    database.execute(if engine == TestEngine::Sqlite { &damage.sqlite } else { &damage.postgres }).await;
    let large = run_audit(&database, AuditScope { stream: Some(filled.large), quick: false }).await;
    assert!(large.is_clean() && large.events == 600, "{large:?}");
    let small = run_audit(&database, AuditScope { stream: Some(filled.small), quick: false }).await;
    assert_eq!((small.events, kinds(&small)), (12, damage.expected_findings));
    // A quick audit checks everything except signatures.
    let quick = run_audit(&database, AuditScope { stream: None, quick: true }).await;
    assert!(quick.is_clean() && quick.signatures == 0 && quick.events == 612, "{quick:?}");
    database.remove().await;
}

/// Anchors both commitments of the small stream through a recorded send, and the large stream's commitment
/// through an external report.
async fn anchor(database: &TestDatabase, filled: FixtureStreams) {
    let store = database.open().await;
    let ttl = std::time::Duration::from_secs(60);
    let lease = store.acquire_lease("anchors", Uuid::from_u128(1), ttl, at(0)).await.unwrap().unwrap();
    let target = AnchorTarget { chain_id: 1, contract: EvmAddress::new([5; 20]) };
    bowline_anchor::tables::open(&store.engine()).choose_anchor_target(&lease, target, at(0)).await.unwrap();
    let pending =
        bowline_anchor::tables::open(&store.engine()).pending_commitments_of(filled.small, 9).await.unwrap();
    let tx_hash = EvmHash::new([3; 32]);
    let mined = MinedTransactionInfo {
        tx_hash: Some(tx_hash),
        block_number: 7,
        block_hash: None,
        gas_used: None,
        gas_price: None,
    };
    let send_id = Uuid::from_u128(2);
    let send = AnchorSend {
        send_id,
        target,
        origin: AnchorSendOrigin::Adopted,
        sender: EvmAddress::default(),
        nonce: None,
        call: Vec::new(),
        gas_limit: 0,
        state: AnchorSendState::Mined,
        created_at: at(0),
        mined: Some(mined),
        settled_at: None,
        reason: None,
        transactions: Vec::new(),
        batch_ids: pending.iter().map(|record| record.commitment.batch_id).collect(),
    };
    bowline_anchor::tables::open(&store.engine()).record_send(&lease, send).await.unwrap();
    bowline_anchor::tables::open(&store.engine())
        .change_send(&lease, send_id, AnchorSendChange::Anchored, at(1))
        .await
        .unwrap();
    let batch_id = store.last_commitment(filled.large).await.unwrap().unwrap().commitment.batch_id;
    let reported = ReportedAnchor { batch_id, chain_id: 2, tx_hash, block_number: None, gas_used: None };
    assert_eq!(
        bowline_anchor::tables::open(&store.engine()).report_anchor(reported, at(1)).await.unwrap(),
        AnchorReportOutcome::Recorded
    );
    store.close().await;
}

pub(crate) async fn audit_detects_anchors_that_contradict_their_sends(engine: TestEngine) {
    let good = new_database(engine).await;
    let filled = populate_store(&good).await;
    anchor(&good, filled).await;
    assert_eq!(run_audit(&good, AuditScope { quick: true, stream: None }).await.findings.kept(), []);
    let zeros = &zeros("chain_tx_hash", 32)[usize::from(engine == TestEngine::Postgres)];
    let void = if engine == TestEngine::Sqlite { "void = 1" } else { "void = true" };
    let of = |stream, sql: &str, number| {
        let row = RowCorruptionBuilder { stream }.row(engine, "sequence_start", number);
        (sql.replace("ROW", &row), Some(stream), Some(number))
    };
    let held = "batch_id IN (SELECT batch_id FROM ves_commitments WHERE ROW)";
    for (sql, stream, number) in [
        of(filled.small, "UPDATE ves_commitments SET anchored_at = NULL WHERE ROW", 1),
        of(filled.small, "UPDATE ves_commitments SET chain_id = 2 WHERE ROW", 6),
        of(filled.small, &format!("UPDATE ves_commitments SET {zeros} WHERE ROW"), 6),
        of(filled.small, &format!("UPDATE anchors SET {void} WHERE {held}"), 1),
        of(filled.large, &format!("UPDATE ves_commitments SET {zeros} WHERE ROW"), 1),
        of(filled.large, &format!("DELETE FROM anchors WHERE {held}"), 1),
        // Only its anchor shows that the last commitment of a chain is missing.
        (of(filled.small, "DELETE FROM ves_commitments WHERE ROW", 6).0, None, None),
    ] {
        let bad = good.copy().await;
        bad.execute(&sql).await;
        let report = run_audit(&bad, AuditScope { quick: true, stream: None }).await;
        let found: Vec<_> = report.findings.kept().iter().map(|found| (found.kind, found.stream)).collect();
        assert_eq!(found, [(AuditFindingKind::Part("anchor"), stream)], "{sql}");
        assert_eq!(report.findings.kept()[0].sequence_number, number, "{sql}");
        let elsewhere = if stream == Some(filled.large) { filled.small } else { filled.large };
        let report = run_audit(&bad, AuditScope { quick: true, stream: Some(elsewhere) }).await;
        assert!(report.is_clean(), "{sql}");
        bad.remove().await;
    }
    good.remove().await;
}

/// Commitments are read in pages of 64. The correction is the first of a page, and starts at the same event as the last of
/// the previous page.
pub(crate) async fn a_correction_at_a_page_boundary_is_checked(engine: TestEngine) {
    let database = new_database(engine).await;
    let stream = populate_store(&database).await.small;
    let store = database.open().await;
    let writer = FixtureEventWriter::new(store.as_ref(), &[stream.tenant_id]).await;
    writer.write(store.as_ref(), stream, &[("order.paid", "{}"); 122]).await;
    for start in (11..134).step_by(2) {
        commit(store.as_ref(), stream, start, start + 1).await;
    }
    let batch_id = store.last_commitment(stream).await.unwrap().unwrap().commitment.batch_id;
    let commitments = CommitmentService::new(Arc::clone(&store), Arc::new(SystemClock), 1_000);
    commitments
        .correct(CorrectionRequest { batch_id, reason: "a test".to_owned(), force: true })
        .await
        .unwrap();
    store.close().await;

    let damage =
        RowCorruptionBuilder { stream }.commitment(133, "upper_levels", 32, AuditFindingKind::UpperLevels);
    database.execute(if engine == TestEngine::Sqlite { &damage.sqlite } else { &damage.postgres }).await;
    let report = run_audit(&database, AuditScope { stream: Some(stream), quick: true }).await;
    assert_eq!(kinds(&report), damage.expected_findings);
    database.remove().await;
}
