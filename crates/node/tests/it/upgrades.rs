//! Tests upgrades of stores that an earlier build wrote (`tests/fixtures/schema-16`). This build must migrate
//! them, audit them without findings, and continue appending.
//!
//! `line` has two streams of seven events each, a commitment, a schema, a dead letter and a trigger.
//! `triggers` has a chain's logs with a checkpoint, matches and a delivery. `anchors` has a recording that is
//! committed and anchored. The files never change. For PostgreSQL, `line` is a dump, and the chain's rows are
//! added from `triggers`.

use std::collections::HashMap;
use std::io::Read;
use std::sync::Arc;

use bowline_deliveries::tables::{BreakerKey, BreakerReport, BreakerSettings, BreakerState, JobFilter};
use bowline_deliveries::{JobOwner, OwnerKind};
use bowline_node::{AuditScope, audit};
use bowline_store::{
    DeadLetterFilter, DeadLetterOrder, EventLogStore, ReadQuery, SourceCheckpointAdvance,
    SourceWatermarkUpdate, VerifiedBatch,
};
use bowline_triggers::{TRIGGER, trigger_owner};
use bowline_types::{AgentId, EventId, StreamId, Timestamp, chain_source, chain_stream};
use bowline_ves::{Draft, Hash, SecretKey, SequencerSigner, VerifiedEvent, sign_envelope, verify};
use flate2::read::GzDecoder;
use rusqlite::types::ValueRef;

use crate::database::{TestDatabase, TestEngine, new_database};

/// The schema version of the fixtures.
const FIXTURE_SCHEMA_VERSION: i64 = 16;

/// The SQLite fixtures, each with its number of events, commitments and dead letters.
const FILES: [(&str, &[u8], [u64; 3]); 3] = [
    ("line", include_bytes!("../fixtures/schema-16/line.db.gz"), [14, 1, 1]),
    ("triggers", include_bytes!("../fixtures/schema-16/triggers.db.gz"), [2, 0, 0]),
    ("anchors", include_bytes!("../fixtures/schema-16/anchors.db.gz"), [446, 1, 0]),
];

/// The `line` fixture as written by `pg_dump --inserts`.
const DUMP: &[u8] = include_bytes!("../fixtures/schema-16/line.sql.gz");

fn unpacked(packed: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    GzDecoder::new(packed).read_to_end(&mut bytes).unwrap();
    bytes
}

pub(crate) async fn store_from_an_earlier_build_is_fully_migrated(engine: TestEngine) {
    match engine {
        TestEngine::Sqlite => {
            for (name, packed, counts) in FILES {
                let database = new_database(engine).await;
                std::fs::write(database.sqlite_config().path, unpacked(packed)).unwrap();
                assert_store_upgrades(name, &database, counts).await;
                if name == "triggers" {
                    assert_chain_state_upgrades(&database).await;
                }
                database.remove().await;
            }
        }
        TestEngine::Postgres => {
            let database = new_database(engine).await;
            database.execute(&String::from_utf8(unpacked(DUMP)).unwrap()).await;
            database.execute(&chain_rows()).await;
            assert_store_upgrades("line and a chain", &database, [16, 1, 1]).await;
            assert_chain_state_upgrades(&database).await;
            database.remove().await;
        }
    }
}

async fn assert_store_upgrades(
    name: &str,
    database: &TestDatabase,
    [events, commitments, dead_letters]: [u64; 3],
) {
    let trigger = uuid::Uuid::from_u128(77);
    database
        .execute(&format!(
            "INSERT INTO circuit_breaker_state (trigger_id, state, failure_count) VALUES ('{trigger}', 'half_open', 10)"
        ))
        .await;
    let store = database.open().await;
    assert_jobs_owned_by_triggers(name, database, &store, trigger).await;
    assert!(store.schema_version() >= FIXTURE_SCHEMA_VERSION);
    let heads: HashMap<StreamId, u64> =
        store.streams().await.unwrap().iter().map(|head| (head.stream, head.head)).collect();
    assert_eq!(heads.values().sum::<u64>(), events, "{name}");
    let kept =
        store.list_dead_letters(DeadLetterFilter::default(), DeadLetterOrder::Oldest(None), 9).await.unwrap();
    assert_eq!(kept.len() as u64, dead_letters, "{name}");
    let report =
        audit(database.snapshot().await.as_mut(), AuditScope::default(), &mut |_, _| ()).await.unwrap();
    assert!(report.is_clean(), "{name}: {:?}", report.findings);
    assert_eq!((report.events, report.commitments), (events, commitments), "{name}");

    // Existing events keep their receipts, and a new event gets the next sequence number.
    for (stream, head) in heads {
        let stored = store.read(ReadQuery::from(stream, head, 1)).await.unwrap().events;
        assert_eq!(stored[0].receipt.sequence_number, head, "{name}");
        append_one_event(&store, stream).await;
        assert_eq!(store.head(stream).await.unwrap().unwrap().head, head + 1, "{name}");
    }
    store.close().await;
}

/// Checks that the earlier build's jobs and circuit breakers are now owned by triggers.
async fn assert_jobs_owned_by_triggers(
    name: &str,
    database: &TestDatabase,
    store: &Arc<dyn EventLogStore>,
    trigger: uuid::Uuid,
) {
    let queue = bowline_deliveries::tables::open(&store.engine());
    let jobs = queue.jobs(JobFilter { limit: 99, ..JobFilter::default() }).await.unwrap();
    assert_eq!(jobs.is_empty(), !matches!(name, "triggers" | "line and a chain"), "{name}");
    assert!(jobs.iter().all(|job| job.owner.kind == TRIGGER), "{name}");
    let key = BreakerKey::Owner(trigger_owner(trigger));
    let state = async || {
        let found = queue.breakers(Some(vec![key.clone()])).await.unwrap().remove(0);
        (found.state, found.failure_count, found.opened_at.is_some())
    };
    assert_eq!(state().await, (BreakerState::HalfOpen, 10, false), "{name}");
    // A manual state change by an operator has the same effect as before the migration.
    database
        .execute(&format!("UPDATE circuit_breaker_state SET state = 'open' WHERE trigger_id = '{trigger}'"))
        .await;
    assert_eq!(state().await, (BreakerState::Open, 10, true), "{name}");
    // An owner of another kind may have the same ID.
    let other = BreakerKey::Owner(JobOwner { kind: OwnerKind::new("approval"), id: trigger });
    let failed = BreakerReport { key: other.clone(), succeeded: false, settings: BreakerSettings::default() };
    assert!(queue.report_deliveries(vec![failed], Timestamp::from_micros(0)).await.unwrap().is_empty());
    assert_eq!(queue.breakers(Some(vec![other])).await.unwrap()[0].failure_count, 1, "{name}");
    assert_eq!(state().await.1, 10, "{name}");
}

/// The chain ID in the `triggers` fixture. `BLOCKS` lists each block's hash and stream head, starting at
/// block 0.
const CHAIN: u64 = 31_337;
const BLOCKS: [(&str, u64); 4] = [
    ("9d81098d479bea40db96e0349fbd46f92a34f2e4e42c620399d8864a61024b4c", 0),
    ("02229392cd82dbb0ada7d3c213df91429e0ac28ae1eee8f3ae9d2608a7467329", 0),
    ("6e482b8801c865ad41fa14481908821e3d1c71748d43ec57d89e98455efb454e", 1),
    ("c246a600039407b25963ace9371bf527c5e0b371c576a5c08a540a0ff33e68fb", 2),
];

/// Checks that the earlier build's chain state exists under the chain's source name, and that indexing
/// continues from it.
async fn assert_chain_state_upgrades(database: &TestDatabase) {
    let store = database.open().await;
    let source = chain_source(CHAIN);
    let [checkpoint] = &store.source_checkpoints().await.unwrap()[..] else { panic!("not one source") };
    assert_eq!((&checkpoint.source, checkpoint.stream), (&source, chain_stream(CHAIN)));
    assert_eq!((checkpoint.generation, checkpoint.updated_at.micros()), (0, 1_796_011_095_243_443));
    let blocks = store.source_blocks(&source).await.unwrap();
    let kept: Vec<_> =
        blocks.iter().map(|block| (block.height, block.hash.to_string(), block.head)).collect();
    let mut expected: Vec<_> =
        (0..).zip(BLOCKS).map(|(height, (hash, head))| (height, hash.to_owned(), head)).collect();
    expected.reverse();
    assert_eq!(kept, expected);
    assert_eq!(checkpoint.block, Some(blocks[0]));
    let (event, signer) = event(chain_stream(CHAIN));
    let advance = SourceCheckpointAdvance {
        source: source.clone(),
        stream: chain_stream(CHAIN),
        expected: (0, Some((3, blocks[0].hash))),
        generation: 0,
        delete_above: None,
        blocks: vec![(4, Hash::new([4; 32]), 1)],
        time: SourceWatermarkUpdate::Kept,
    };
    let batch = VerifiedBatch { events: vec![event], keys_epoch: u64::MAX };
    let head = store.append_from_source(advance, batch, signer, Timestamp::from_micros(0)).await.unwrap();
    assert_eq!(head, 4, "two logs, the event that was added above, and this one");
    assert_eq!(store.source_checkpoint(&source).await.unwrap().unwrap().block.unwrap().height, 4);
    store.close().await;
    database
        .execute(
            "CREATE TABLE asserted (number bigint NOT NULL CHECK (number = 4));
             INSERT INTO asserted SELECT last_block_number FROM checkpoints WHERE chain_id = 31337;
             DROP TABLE asserted",
        )
        .await;
}

/// Returns PostgreSQL statements that insert the chain's rows from the `triggers` fixture, and those of the
/// resulting delivery.
fn chain_rows() -> String {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("triggers.db");
    std::fs::write(&file, unpacked(FILES[1].1)).unwrap();
    let connection = rusqlite::Connection::open(&file).unwrap();
    let mut statements = String::new();
    for (table, from) in [
        ("streams", "tenant_id, store_id, name, created_at FROM streams"),
        ("sequence_counters", "tenant_id, store_id, current_sequence, updated_at
            FROM sequence_counters JOIN streams USING (stream_no)"),
        ("agent_keys", "tenant_id, agent_id, key_id, key_algorithm, public_key, status, valid_from, valid_to,
            revoked_at, created_at FROM agent_keys"),
        ("ves_events", "tenant_id, store_id, sequence_number, event_id, ves_version, source_agent_id, agent_key_id,
            entity_type, entity_id, event_type, e.created_at, e.created_at AS created_at_str, payload_kind, payload,
            payload_plain_hash, payload_cipher_hash, event_signing_hash, agent_signature, agent_signature_scheme,
            command_id, base_version, entity_version, sequenced_at, sequencer_id, sequencer_key_version, receipt_hash,
            sequencer_signature, receipt_attestation, leaf
            FROM ves_events e JOIN ves_leaves USING (position) JOIN streams USING (stream_no)"),
        ("checkpoints", "chain_id, tenant_id, store_id, last_block_number, last_block_hash, generation, updated_at
            FROM checkpoints"),
        ("chain_blocks", "chain_id, number, hash, head FROM chain_blocks"),
        ("triggers", "* FROM triggers"),
        ("trigger_conditions", "* FROM trigger_conditions"),
        ("trigger_actions", "* FROM trigger_actions"),
        ("action_jobs", "* FROM action_jobs"),
        ("action_results", "* FROM action_results"),
    ] {
        let mut rows = connection.prepare(&format!("SELECT {from}")).unwrap();
        let columns: Vec<String> = rows.column_names().into_iter().map(str::to_owned).collect();
        let mut rows = rows.query(()).unwrap();
        while let Some(row) = rows.next().unwrap() {
            let value = |(index, column): (usize, &String)| literal(column, row.get_ref(index).unwrap());
            let values: Vec<String> = columns.iter().enumerate().map(value).collect();
            let into = format!("INSERT INTO public.{table} ({}) VALUES ({});\n", columns.join(", "), values.join(", "));
            statements.push_str(&into);
        }
    }
    statements
}

/// Converts a SQLite value to a PostgreSQL literal.
fn literal(column: &str, value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Null => "NULL".to_owned(),
        ValueRef::Integer(micros) if column.ends_with("_at") => {
            format!("timestamptz 'epoch' + {micros} * interval '1 microsecond'")
        }
        ValueRef::Integer(flag) if matches!(column, "enabled" | "is_stateful" | "ready" | "handed_over") => {
            (flag != 0).to_string()
        }
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Text(text) => format!("'{}'", str::from_utf8(text).unwrap().replace('\'', "''")),
        ValueRef::Blob(bytes) if column.ends_with("_id") || column == "occurrence" => {
            format!("'{}'", hex(bytes))
        }
        ValueRef::Blob(bytes) => format!("decode('{}', 'hex')", hex(bytes)),
        ValueRef::Real(_) => panic!("{column} is no column of ours"),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Appends one new event.
async fn append_one_event(store: &Arc<dyn EventLogStore>, stream: StreamId) {
    let (event, signer) = event(stream);
    let batch = VerifiedBatch { events: vec![event], keys_epoch: u64::MAX };
    store.append(batch, signer, Timestamp::from_micros(0)).await.unwrap();
}

/// Returns a new event and a sequencer to append it with.
fn event(stream: StreamId) -> (VerifiedEvent, Arc<SequencerSigner>) {
    let key = SecretKey::from_seed([1; 32]);
    let signer = SequencerSigner { sequencer_id: uuid::Uuid::from_u128(1), key_version: 1, key };
    let draft = Draft {
        stream,
        event_id: EventId::random(),
        source_agent_id: AgentId::from_bytes([2; 16]),
        agent_key_id: 1,
        entity_type: "upgrade".to_owned(),
        entity_id: "u-1".to_owned(),
        event_type: "upgrade.done".to_owned(),
        created_at: "2026-01-01T00:00:00Z".to_owned(),
        payload: "{}".into(),
        command_id: None,
        base_version: None,
    };
    let event = verify(sign_envelope(draft, &signer.key).unwrap(), Ok(&signer.key.public())).unwrap();
    (event, Arc::new(signer))
}
