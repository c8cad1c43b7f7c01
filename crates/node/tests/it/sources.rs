//! Tests of the audit of indexed chains. A correctly indexed chain has no finding. Each inconsistency between
//! its checkpoint, stored blocks and events is made by SQL in a copy of a healthy store, and produces exactly
//! one finding.

use std::sync::Arc;

use bowline_node::{AuditFindingKind, AuditReport, AuditScope, audit};
use bowline_store::{
    AgentKeyRecord, AgentKeyStatus, EventLogStore, PayloadRange, SourceCheckpointAdvance,
    SourceWatermarkUpdate, VerifiedBatch,
};
use bowline_types::{EventId, StreamId, chain_agent, chain_source, chain_stream};
use bowline_ves::{Draft, Hash, SecretKey, SequencerSigner, VerifiedEvent, sign_envelope, verify};
use serde_json::json;
use uuid::Uuid;

use crate::database::{TestDatabase, TestEngine, at, new_database, populate_store};

const CHAIN: u64 = 84_532;

/// A block's hash on one of the chain's forks.
fn hash(height: u64, fork: u8) -> Hash {
    let mut hash = [fork; 32];
    hash[..8].copy_from_slice(&height.to_be_bytes());
    Hash::new(hash)
}

/// Writes a chain's events as the indexer does.
struct ChainEventWriter {
    key: SecretKey,
    signer: Arc<SequencerSigner>,
    store: Arc<dyn EventLogStore>,
}

impl ChainEventWriter {
    async fn new(store: Arc<dyn EventLogStore>) -> Self {
        let key = SecretKey::from_seed([5; 32]);
        let sequencer = SecretKey::from_seed([9; 32]);
        let record = AgentKeyRecord {
            tenant_id: chain_stream(CHAIN).tenant_id,
            agent_id: chain_agent(CHAIN),
            key_id: 1,
            public_key: key.public().to_bytes(),
            status: AgentKeyStatus::Active,
            valid_from: None,
            valid_to: None,
            created_at: at(0),
            revoked_at: None,
            revoked_reason: None,
        };
        store.register_agent_key(record).await.unwrap();
        let signer = SequencerSigner { sequencer_id: Uuid::from_u128(33), key_version: 1, key: sequencer };
        Self { key, signer: Arc::new(signer), store }
    }

    fn event(&self, event_id: EventId, block: u64, fork: u8, retracts: Option<EventId>) -> VerifiedEvent {
        let mut payload = json!({ "block_number": block, "block_hash": format!("0x{}", hash(block, fork)), "log_index": 0 });
        if let Some(retracts) = retracts {
            payload["retracts"] = json!(retracts);
        }
        let draft = Draft {
            stream: chain_stream(CHAIN),
            event_id,
            source_agent_id: chain_agent(CHAIN),
            agent_key_id: 1,
            entity_type: "contract".to_owned(),
            entity_id: "0x00".to_owned(),
            event_type: if retracts.is_some() { "Retracted" } else { "Given" }.to_owned(),
            created_at: "2025-06-01T12:00:00Z".to_owned(),
            payload: payload.to_string().into(),
            command_id: None,
            base_version: None,
        };
        verify(sign_envelope(draft, &self.key).unwrap(), Ok(&self.key.public())).unwrap()
    }

    fn log(&self, block: u64, fork: u8) -> VerifiedEvent {
        self.event(EventId::random(), block, fork, None)
    }

    async fn append_with_advance(&self, advance: SourceCheckpointAdvance, events: Vec<VerifiedEvent>) {
        let batch = VerifiedBatch { events, keys_epoch: u64::MAX >> 1 };
        self.store.append_from_source(advance, batch, Arc::clone(&self.signer), at(9)).await.unwrap();
    }
}

fn advance(from: Option<(u64, u8)>, generation: u64, blocks: &[(u64, u8, u64)]) -> SourceCheckpointAdvance {
    SourceCheckpointAdvance {
        source: chain_source(CHAIN),
        stream: chain_stream(CHAIN),
        expected: (generation, from.map(|(height, fork)| (height, hash(height, fork)))),
        generation,
        delete_above: None,
        blocks: blocks.iter().map(|(height, fork, count)| (*height, hash(*height, *fork), *count)).collect(),
        time: SourceWatermarkUpdate::Kept,
    }
}

/// Indexes blocks 9 to 13 with six events: two logs in block 10, one in block 12, its retraction, one in the
/// replacement block 12, and one in block 13.
async fn index(database: &TestDatabase) {
    let author = ChainEventWriter::new(database.open().await).await;
    author.append_with_advance(advance(None, 0, &[(9, 0, 0)]), Vec::new()).await;
    let logs = vec![author.log(10, 0), author.log(10, 0), author.log(12, 0)];
    let taken_back = logs[2].envelope.event_id;
    author.append_with_advance(advance(Some((9, 0)), 0, &[(10, 0, 2), (11, 0, 2), (12, 0, 3)]), logs).await;
    let back = author.event(EventId::random(), 12, 0, Some(taken_back));
    let to = SourceCheckpointAdvance {
        generation: 1,
        delete_above: Some(11),
        ..advance(Some((12, 0)), 0, &[(11, 0, 1)])
    };
    author.append_with_advance(to, vec![back]).await;
    let logs = vec![author.log(12, 1), author.log(13, 1)];
    author.append_with_advance(advance(Some((11, 0)), 1, &[(12, 1, 1), (13, 1, 2)]), logs).await;
    author.store.close().await;
}

async fn run_audit(database: &TestDatabase, stream: Option<StreamId>) -> AuditReport {
    let mut snapshot = database.snapshot().await;
    audit(snapshot.as_mut(), AuditScope { stream, quick: false }, &mut |_, _| ()).await.unwrap()
}

/// Returns corrupting statements, each with the stream and sequence number of its single finding.
fn corruptions(engine: TestEngine) -> Vec<(String, Option<StreamId>, Option<u64>)> {
    let is_file = engine == TestEngine::Sqlite;
    let bytes = |hex: &str| if is_file { format!("x'{hex}'") } else { format!("decode('{hex}', 'hex')") };
    let zeros = bytes(&"00".repeat(32));
    let block =
        |height: u64, fork| format!("height = {height}, hash = {}", bytes(&hash(height, fork).to_string()));
    let id = |id: Uuid| if is_file { format!("x'{}'", id.simple()) } else { format!("'{id}'") };
    let chain = chain_stream(CHAIN);
    let elsewhere = chain_stream(1);
    let last = if is_file {
        let sixth = "(SELECT (stream_no << 40) + 6 FROM streams WHERE name = 'evm/84532')";
        format!(
            "DELETE FROM ves_events WHERE position = {sixth}; DELETE FROM ves_leaves WHERE position = {sixth};
             UPDATE ves_leaves SET leaves = substr(leaves, 1, 32 * ({sixth} - position))
             WHERE position BETWEEN {sixth} - 5 AND {sixth};
             UPDATE sequence_counters SET current_sequence = 5 WHERE current_sequence = 6"
        )
    } else {
        let of = format!("store_id = '{}'", chain.store_id);
        format!(
            "DELETE FROM ves_events WHERE {of} AND sequence_number = 6;
             UPDATE sequence_counters SET current_sequence = 5 WHERE {of}"
        )
    };
    let of_chain = |sql: String, number| (sql, Some(chain), number);
    vec![
        // The checkpoint is not the highest stored block.
        of_chain(format!("UPDATE sources SET {}", block(12, 1)), None),
        of_chain(format!("UPDATE sources SET hash = {zeros}"), None),
        of_chain("UPDATE sources SET height = NULL, hash = NULL".to_owned(), None),
        of_chain("DELETE FROM source_blocks WHERE height = 13".to_owned(), None),
        of_chain("DELETE FROM source_blocks".to_owned(), None),
        ("DELETE FROM sources".to_owned(), None, None),
        // Block heads that are beyond the stream's head, or that decrease.
        of_chain("UPDATE source_blocks SET head = 7 WHERE height = 13".to_owned(), Some(7)),
        of_chain("UPDATE source_blocks SET head = 6 WHERE height = 11".to_owned(), Some(6)),
        of_chain(last, Some(6)),
        (
            format!("UPDATE sources SET store_id = {}", id(elsewhere.store_id.uuid())),
            Some(elsewhere),
            Some(6),
        ),
        // Block heads that assign logs to the wrong block.
        of_chain("UPDATE source_blocks SET head = 1 WHERE height = 10".to_owned(), Some(2)),
        of_chain("UPDATE source_blocks SET head = 3 WHERE height = 10".to_owned(), Some(3)),
        of_chain("UPDATE source_blocks SET head = 5 WHERE height = 11".to_owned(), Some(5)),
        // A different block hash at that height.
        of_chain(format!("UPDATE source_blocks SET hash = {zeros} WHERE height = 12"), Some(5)),
        of_chain(
            format!(
                "UPDATE source_blocks SET hash = {zeros} WHERE height = 13; UPDATE sources SET hash = {zeros}"
            ),
            Some(6),
        ),
        // The checkpoint and blocks are rolled back together, so the indexer would append existing events
        // again.
        of_chain(
            format!("DELETE FROM source_blocks WHERE height > 11; UPDATE sources SET {}", block(11, 0)),
            Some(5),
        ),
        // The source name belongs to another chain, or is invalid.
        of_chain(
            "UPDATE sources SET name = 'evm/1'; UPDATE source_blocks SET name = 'evm/1'".to_owned(),
            None,
        ),
        of_chain("UPDATE sources SET name = 'EVM'; UPDATE source_blocks SET name = 'EVM'".to_owned(), None),
    ]
}

pub(crate) async fn audit_detects_inconsistent_source_checkpoints(engine: TestEngine) {
    let good = new_database(engine).await;
    let filled = populate_store(&good).await;
    index(&good).await;
    let report = run_audit(&good, None).await;
    assert_eq!(report.findings.kept(), []);
    assert_eq!((report.streams, report.sources), (3, 1));
    for (sql, stream, number) in corruptions(engine) {
        let bad = good.copy().await;
        bad.execute(&sql).await;
        let report = run_audit(&bad, None).await;
        let [found] = report.findings.kept() else { panic!("{sql}: {:#?}", report.findings.kept()) };
        let kind = serde_json::to_value(found.kind).unwrap();
        assert_eq!((kind.as_str(), found.stream), (Some("source"), stream), "{sql}: {found:?}");
        assert_eq!(found.sequence_number, number, "{sql}: {found:?}");
        assert!(!found.expected.is_empty() && !found.found.is_empty(), "{sql}: {found:?}");
        // A finding that belongs to no stream is reported in every scope.
        let elsewhere = run_audit(&bad, Some(filled.small)).await;
        assert_eq!(elsewhere.findings.total(), u64::from(stream.is_none()), "{sql}");
        bad.remove().await;
    }
    good.remove().await;
}

pub(crate) async fn audit_accepts_removed_chain_payloads(engine: TestEngine) {
    let database = new_database(engine).await;
    index(&database).await;
    let whole = run_audit(&database, None).await;
    let store = database.open().await;
    let range = PayloadRange {
        stream: chain_stream(CHAIN),
        after: 0,
        through: 4,
        events_max: 10,
        bytes_max: 1 << 20,
    };
    assert_eq!(store.remove_payloads(range).await.unwrap().events, 4);
    store.close().await;
    let report = run_audit(&database, None).await;
    assert_eq!(report.findings.kept(), []);
    assert_eq!((report.events, report.signatures), (whole.events, whole.signatures));
    // The signature still binds the rest of the event.
    database.execute("UPDATE ves_events SET event_type = 'Taken' WHERE sequence_number = 2").await;
    let report = run_audit(&database, None).await;
    let [found] = report.findings.kept() else { panic!("{:#?}", report.findings.kept()) };
    assert_eq!((found.kind, found.sequence_number), (AuditFindingKind::SigningHash, Some(2)));
    database.remove().await;
}
