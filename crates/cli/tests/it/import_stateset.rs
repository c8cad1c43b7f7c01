//! `bowline import --from stateset`: history, commitments, keys and schemas, over several runs and with damage.
//!
//! The source has the columns of StateSet's tables, without its constraints, so that tests can damage rows.

use std::sync::Arc;

use bowline_types::{BatchId, StreamId, Timestamp};
use bowline_ves::{
    Commitment, Draft, Envelope, Hash, Payload, Tree, canonicalize, event_signing_hash, leaf_hash,
    payload_plain_hash, receipt_hash,
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::author::{TestEventAuthor, assert_gapless_and_unique, check_receipt, sequencer_keys};
use crate::commands::CliUser;
use crate::import_source::{SourceDatabase, assert_report_contains, bytea};
use crate::node::{ADMIN_KEY, Node, bowline};
use crate::receiver::TestWebhookReceiver;
use crate::site::TestEnvironment;

const SCHEMA: &str = "
    CREATE TABLE _sqlx_migrations (version bigint, success boolean, installed_on timestamptz DEFAULT now());
    INSERT INTO _sqlx_migrations VALUES (1, true), (16, true);
    CREATE TABLE agent_signing_keys (tenant_id uuid, agent_id uuid, key_id integer, public_key bytea, status text,
        valid_from timestamptz, valid_to timestamptz, revoked_at timestamptz, created_at timestamptz,
        key_algorithm smallint, public_key_bundle bytea);
    CREATE TABLE ves_events (event_id uuid, command_id uuid, ves_version integer, tenant_id uuid, store_id uuid,
        source_agent_id uuid, agent_key_id integer, entity_type text, entity_id text, event_type text,
        created_at timestamptz, created_at_str text, sequenced_at timestamptz, payload_kind integer, payload jsonb,
        payload_encrypted jsonb, payload_plain_hash bytea, payload_cipher_hash bytea, event_signing_hash bytea,
        agent_signature bytea, sequence_number bigint, base_version bigint, agent_signature_scheme smallint,
        agent_signature_bundle bytea);
    CREATE TABLE ves_sequencer_receipts (event_id uuid PRIMARY KEY, sequencer_id uuid, sequence_number bigint,
        sequenced_at timestamptz, receipt_hash bytea, sequencer_signature bytea);
    CREATE TABLE ves_sequence_counters (tenant_id uuid, store_id uuid, current_sequence bigint);
    CREATE TABLE ves_commitments (batch_id uuid, tenant_id uuid, store_id uuid, ves_version integer, tree_depth integer,
        leaf_count integer, padded_leaf_count integer, merkle_root bytea, prev_state_root bytea, new_state_root bytea,
        sequence_start bigint, sequence_end bigint, committed_at timestamptz, chain_id integer, chain_tx_hash bytea);
    CREATE TABLE api_keys (key_hash text, tenant_id uuid, store_ids uuid[], can_read boolean, can_write boolean,
        can_admin boolean, agent_id uuid, active boolean, rate_limit integer, created_at timestamptz, updated_at timestamptz);
    CREATE TABLE event_schemas (id uuid, tenant_id uuid, event_type text, version integer, schema_json jsonb, status text,
        compatibility text, created_at timestamptz, updated_at timestamptz)";

const LONG_AGO: &str = "2025-03-01T00:00:00+00:00";
const OLD_SEQUENCER: &str = "0a0a0a0a-0000-4000-8000-000000000001";
const IMPORT_SEQUENCER: &str = "626f776c-696e-8000-8000-696d706f7274";

/// One event stream in a StateSet database.
struct StateSetSourceStream {
    source: SourceDatabase,
    author: TestEventAuthor,
    events: Vec<Envelope>,
    commitments: Vec<Commitment>,
}

impl StateSetSourceStream {
    async fn new() -> Self {
        let original = Self::for_author(TestEventAuthor::new()).await;
        original.add_key(&original.author, "active").await;
        original
    }

    async fn for_author(author: TestEventAuthor) -> Self {
        let source = SourceDatabase::create("stateset", SCHEMA).await;
        Self { source, author, events: Vec::new(), commitments: Vec::new() }
    }

    async fn add_key(&self, author: &TestEventAuthor, status: &str) {
        let key = json!({
            "tenant_id": author.stream.tenant_id, "agent_id": author.agent_id, "key_id": 1, "status": status,
            "public_key": bytea(author.key.public().to_bytes()), "created_at": LONG_AGO,
            "revoked_at": (status == "revoked").then_some("2025-04-01T00:00:00Z"),
        });
        self.source.insert("agent_signing_keys", &[key]).await;
    }

    async fn add_api_key(&self, key: &str, can_write: bool, active: bool) {
        let key = json!({
            "key_hash": hex::encode(Sha256::digest(key)), "tenant_id": self.author.stream.tenant_id,
            "store_ids": [self.author.stream.store_id], "can_read": true, "can_write": can_write, "can_admin": false,
            "active": active, "created_at": LONG_AGO, "updated_at": LONG_AGO,
        });
        self.source.insert("api_keys", &[key]).await;
    }

    async fn append_events(&mut self, count: u64) {
        let events = self.author.events(count);
        self.append(&events).await;
    }

    /// Appends events to the source. Those with an even sequence number get a signed receipt.
    async fn append(&mut self, events: &[String]) {
        let mut rows = Vec::new();
        let mut receipts = Vec::new();
        for text in events {
            let envelope = Envelope::parse_stored(text).unwrap();
            let number = self.events.len() as u64 + 1;
            let hash = event_signing_hash(&envelope);
            let mut row: Value = serde_json::from_str(text).unwrap();
            let bundle = row["agent_signature_bundle"]["ml_dsa_65_signature"].as_str().map(|signature| {
                bytea(json!({ "ml_dsa_65_signature": hex::decode(signature).unwrap() }).to_string())
            });
            row["agent_signature_bundle"] = json!(bundle);
            row["created_at_str"] = json!(envelope.created_at);
            row["sequence_number"] = json!(number);
            row["sequenced_at"] = json!(time_of(number));
            row["payload_plain_hash"] = json!(bytea(envelope.payload_plain_hash.as_bytes()));
            row["payload_cipher_hash"] = json!(bytea(envelope.payload_cipher_hash.as_bytes()));
            row["agent_signature"] = json!(bytea(envelope.agent_signature.as_bytes()));
            row["event_signing_hash"] = json!(bytea(hash.as_bytes()));
            rows.push(row);
            receipts.push(json!({
                "event_id": envelope.event_id, "sequencer_id": OLD_SEQUENCER, "sequence_number": number,
                "sequenced_at": time_of(number), "sequencer_signature": number.is_multiple_of(2).then(|| bytea([9; 64])),
                "receipt_hash": bytea(receipt_hash(envelope.stream, envelope.event_id, number, &hash).as_bytes()),
            }));
            self.events.push(envelope);
        }
        self.source.insert("ves_events", &rows).await;
        self.source.insert("ves_sequencer_receipts", &receipts).await;
    }

    /// Commits the uncommitted events, with an anchor.
    async fn commit(&mut self) {
        let stream = self.author.stream;
        let start = self.commitments.last().map_or(1, |last| last.sequence_end + 1);
        let end = self.events.len() as u64;
        let leaves = (start..=end).map(|number| {
            let event = &self.events[number as usize - 1];
            leaf_hash(stream, number, &event_signing_hash(event), &event.agent_signature)
        });
        let previous = self.commitments.last().map_or(Hash::ZERO, |last| last.new_state_root);
        let tree = Tree::new(leaves.collect());
        let commitment =
            Commitment::seal(BatchId::random(), stream, &tree, start, end, previous, time_of(end)).unwrap();
        let row = json!({
            "batch_id": commitment.batch_id, "tenant_id": stream.tenant_id, "store_id": stream.store_id, "ves_version": 1,
            "tree_depth": commitment.tree_depth, "leaf_count": commitment.leaf_count,
            "padded_leaf_count": commitment.padded_leaf_count, "merkle_root": bytea(commitment.merkle_root.as_bytes()),
            "prev_state_root": bytea(previous.as_bytes()), "new_state_root": bytea(commitment.new_state_root.as_bytes()),
            "sequence_start": start, "sequence_end": end, "committed_at": commitment.committed_at,
            "chain_id": 84_532, "chain_tx_hash": bytea([0xab; 32]),
        });
        self.source.insert("ves_commitments", &[row]).await;
        self.commitments.push(commitment);
    }
}

/// Returns an event's timestamp. It is later than the creation of the tests' triggers, so only the import
/// marker keeps them from matching the event.
fn time_of(number: u64) -> Timestamp {
    let start: Timestamp = "2099-01-01T00:00:00Z".parse().unwrap();
    Timestamp::from_micros(start.micros() + number.cast_signed() * 1_000_001)
}

async fn stop(mut node: Node) {
    node.terminate();
    assert!(node.wait_for_exit().await.success());
}

pub(crate) async fn imported_history_continues_after_cutover(site: Arc<TestEnvironment>) {
    let mut original = StateSetSourceStream::new().await;
    let author = original.author.clone();
    let previous_author = TestEventAuthor::for_stream(author.stream);
    original.add_key(&previous_author, "revoked").await;
    original.append(&previous_author.events(3)).await;
    original.append_events(97).await;
    original.commit().await;
    for (key, can_write, active) in [
        ("ss_writer", true, true),
        ("ss_reader", false, true),
        ("ss_ended", true, false),
        ("dev_admin_key", true, true),
    ] {
        original.add_api_key(key, can_write, active).await;
    }
    original.add_api_key("ss_deleted_later", true, true).await;
    let schema = json!({
        "id": uuid::Uuid::new_v4(), "tenant_id": author.stream.tenant_id, "event_type": "order.created", "version": 4,
        "schema_json": {"required": ["n"]}, "status": "active", "compatibility": "backward",
        "created_at": LONG_AGO, "updated_at": LONG_AGO,
    });
    original.source.insert("event_schemas", std::slice::from_ref(&schema)).await;
    original
        .source
        .execute("CREATE TABLE novelties (id int); INSERT INTO _sqlx_migrations VALUES (21, true)")
        .await;

    let report = original.source.import(&site, &["--dry-run"]).await.json(0);
    assert_eq!(report["counts"]["events"]["imported"], 100);
    for words in [&["`novelties`", "unknown"], &["version 21", "unknown"], &["dev_admin_key", "not imported"]]
    {
        assert_report_contains(&report, "differences", words);
    }
    assert_report_contains(&report, "differences", &["unsigned (events: 50)"]);
    assert!(!site.path("data").exists());

    let receiver = TestWebhookReceiver::start().await;
    let settings =
        r#"{"triggers": {"delivery": {"allow": ["127.0.0.1/32"]}}, "schemas": {"mode": "required"}}"#;
    let spec = site.node_spec("data").config(settings);
    let node = spec.start().await;
    let trigger = json!({
        "name": "everything", "registry": "line",
        "actions": [{"action_type": "rest", "config": {"url": receiver.url("/")}}],
    });
    let organization = node.api().with_header("x-organization-id", &author.stream.tenant_id.to_string());
    assert_eq!(organization.post("/api/v1/triggers", trigger.to_string()).await.status, 201);
    assert!(original.source.import(&site, &[]).await.assert_exit_code(2).stderr.contains("stop the node"));
    stop(node).await;
    assert_eq!(original.source.import(&site, &[]).await.json(0)["counts"], report["counts"]);

    original.append_events(20).await;
    original.commit().await;
    let deleted = hex::encode(Sha256::digest("ss_deleted_later"));
    original.source.execute(&format!("DELETE FROM api_keys WHERE key_hash = '{deleted}'")).await;
    let report = original.source.import(&site, &[]).await.json(0);
    assert_eq!(report["counts"]["events"], json!({"imported": 20, "unchanged": 100}));
    assert_eq!(report["counts"]["commitments"], json!({"imported": 1, "unchanged": 1}));

    let node = spec.start().await;
    let api = node.api();
    let stored = author.read(&api, 100).await;
    assert_gapless_and_unique(&stored);
    let keys = sequencer_keys(&api).await;
    assert_eq!(stored.len(), original.events.len());
    for (stored, event) in stored.iter().zip(&original.events) {
        let receipt = check_receipt(&stored.receipt, &event.to_json(), &keys);
        assert_eq!(receipt.sequenced_at, time_of(stored.sequence_number));
        assert_eq!(receipt.sequencer_id.to_string(), IMPORT_SEQUENCER);
    }
    for commitment in &original.commitments {
        let found = api.get(&format!("/api/v1/ves/commitments/{}", commitment.batch_id)).await;
        assert_eq!(&Commitment::from_json(&found.text).unwrap(), commitment);
    }

    let writer = api.with_key("ss_writer");
    assert_eq!(author.ingest(&writer, &[original.events[50].to_json()]).await.head_sequence, 120);
    assert_eq!(previous_author.ingest(&writer, &previous_author.events(1)).await.events_accepted, 0);
    assert_eq!(author.ingest(&writer, &[author.event("{}")]).await.events_accepted, 0, "the schema applies");
    let next =
        author.sign(Draft { base_version: Some(120), ..author.draft(r#"{"n":"first after the switch"}"#) });
    assert_eq!(author.ingest(&writer, &[next]).await.sequence_start, Some(121));
    let next_commitment = Commitment::from_json(&author.commit(&api, None, None).await.text).unwrap();
    next_commitment.follows(original.commitments.last()).unwrap();
    let head = author.path("head", "");
    for (key, status) in
        [("ss_reader", 200), ("ss_ended", 401), ("dev_admin_key", 401), ("ss_deleted_later", 401)]
    {
        assert_eq!(api.with_key(key).get(&head).await.status, status, "{key}");
    }
    assert_eq!(writer.get(&author.in_other_store().path("head", "")).await.status, 403);
    assert_eq!(
        api.with_key("ss_reader")
            .post(crate::author::INGEST_PATH, author.ingest_body(&author.events(1)))
            .await
            .status,
        403
    );

    // Events are matched in order, so history would have been delivered by now.
    assert!(receiver.until_received(1).await[0].body.contains("first after the switch"));
    let deliveries = api
        .with_header("x-organization-id", &author.stream.tenant_id.to_string())
        .get("/api/v1/deliveries")
        .await;
    assert_eq!(deliveries.json()["data"].as_array().unwrap().len(), 1);

    let records = TestEventAuthor::for_stream(StreamId::new(
        author.stream.tenant_id,
        IMPORT_SEQUENCER.parse().unwrap(),
    ));
    let records: Vec<Value> = records
        .read(&api, 100)
        .await
        .iter()
        .map(|record| serde_json::from_str(&record.text).unwrap())
        .collect();
    assert_eq!(records[0]["payload"]["source"]["database"], original.source.database().name());
    let originals: Vec<_> =
        records.iter().filter_map(|record| record["payload"]["originals"].as_array()).flatten().collect();
    assert_eq!(originals.len(), 120);
    assert_eq!(originals[0]["receipt"]["signature"], Value::Null);
    assert_eq!(originals[1]["receipt"]["signature"], format!("0x{}", "09".repeat(64)));
    assert_eq!(originals[1]["receipt"]["sequencer_id"], OLD_SEQUENCER);
    assert_eq!(
        records.last().unwrap()["payload"]["anchors"][1]["chain_tx_hash"],
        format!("0x{}", "ab".repeat(32))
    );

    site.write("export.ndjson", api.get(&author.path("export", "")).await.text);
    let verified =
        bowline(&site.path(""), &["verify", "export", "export.ndjson", "--output", "json"]).await.json(0);
    assert!(verified.to_string().contains("Imported events were ordered by another product"), "{verified}");
    stop(node).await;
    assert_eq!(site.verify_store("data").await.json(0)["clean"], true);

    original.append_events(1).await;
    let report = original.source.import(&site, &[]).await.json(1);
    assert_report_contains(&report, "problems", &["sequence_number=121", "diverged"]);
    assert_eq!(report["problems"].as_array().unwrap().len(), 1, "{report}");
    original.source.remove().await;
}

pub(crate) async fn import_reports_damaged_rows_and_resumes_after_repair(site: Arc<TestEnvironment>) {
    let mut original = StateSetSourceStream::new().await;
    let StreamId { tenant_id, store_id } = original.author.stream;
    original.append_events(10).await;
    original.commit().await;
    original.append_events(30).await;
    original.commit().await;
    original.add_api_key("ss_restricted", true, true).await;
    let source = &original.source;
    source
        .execute(&format!(
            "CREATE SCHEMA intact; CREATE TABLE intact.events AS TABLE ves_events;
             UPDATE ves_events SET payload = '{{\"n\": -1}}' WHERE sequence_number = 20;
             UPDATE ves_events SET agent_signature = '\\x00' WHERE sequence_number = 30;
             UPDATE ves_events SET sequenced_at = 'infinity' WHERE sequence_number = 35;
             INSERT INTO ves_sequence_counters VALUES ('{tenant_id}', '{store_id}', 42);
             ALTER TABLE api_keys ADD COLUMN allowed_networks text DEFAULT '192.0.2.0/24'"
        ))
        .await;
    // Only on PostgreSQL can a node run during an import.
    let mut running = None;
    if site.database_url().is_some() {
        stop(site.node_spec("data").start().await).await;
        running = Some(site.node_spec("running").start().await);
    }
    let report = source.import(&site, &[]).await.json(1);
    if let Some(node) = running {
        let appended = original.author.ingest(&node.api(), &original.author.events(1)).await;
        assert_eq!(appended.events_accepted, 0, "the event took a number that the original has assigned");
        stop(node).await;
    }
    assert_eq!(report["counts"]["events"]["imported"], 19);
    assert_eq!(report["counts"]["commitments"]["imported"], 1);
    for words in [
        ["sequence_number=20 ", "hash"],
        ["sequence_number=30 ", "`agent_signature`"],
        ["sequence_number=35 ", "`sequenced_at`"],
        ["41 to 42", "missing"],
        ["api_keys", "`allowed_networks`"],
        ["ves_commitments", "not all imported"],
    ] {
        assert_report_contains(&report, "problems", &words);
    }

    // A complete import from another source does not hide the gap.
    let other = StateSetSourceStream::new().await;
    other.source.import(&site, &[]).await.assert_exit_code(0);
    other.source.remove().await;
    assert!(
        site.node_spec("data")
            .expect_startup_failure()
            .await
            .assert_exit_code(2)
            .stderr
            .contains("--accept-incomplete-import")
    );

    let repair = "TRUNCATE ves_events, ves_sequence_counters; INSERT INTO ves_events TABLE intact.events";
    source.execute(&format!("{repair}; DELETE FROM ves_events WHERE sequence_number = 25")).await;
    let report = source.import(&site, &["--ignore-unknown-columns"]).await.json(1);
    assert_report_contains(&report, "problems", &["sequence_number=25", "missing"]);
    assert_eq!(report["counts"]["API keys"]["imported"], 1);

    // Simulate an interruption after a page's events were stored but before its progress marker was.
    site.execute_on_store(
        "data",
        "UPDATE shared_records SET value = '7' WHERE name LIKE 'import/stateset/stream/%'",
    )
    .await;
    source.execute(repair).await;
    let report = source.import(&site, &["--ignore-unknown-columns"]).await.json(0);
    assert_eq!(report["counts"]["commitments"], json!({"imported": 1, "unchanged": 1}));
    assert_eq!(site.verify_store("data").await.json(0)["clean"], true);
    let node = site.node_spec("data").start().await;
    assert_eq!(original.author.read(&node.api(), 100).await.len(), 40);
    original.source.remove().await;
}

pub(crate) async fn an_import_after_a_restore_verifies_and_keeps_revocations(site: Arc<TestEnvironment>) {
    let mut original = StateSetSourceStream::new().await;
    let author = original.author.clone();
    let tenant_id = author.stream.tenant_id;
    let backdate = "UPDATE ves_events SET sequenced_at = sequenced_at - interval '74 years' WHERE sequenced_at > now();
        UPDATE ves_sequencer_receipts SET sequenced_at = sequenced_at - interval '74 years' WHERE sequenced_at > now();
        UPDATE ves_commitments SET committed_at = committed_at - interval '74 years' WHERE committed_at > now()";
    let database = site.database_url().map_or_else(String::new, |url| format!("--database-url {url}"));
    original.append_events(10).await;
    original.source.execute(backdate).await;
    original.source.import(&site, &[]).await.assert_exit_code(0);
    let node = site.node_spec("data").start().await;
    let admin = CliUser::with_key(&site, &node, ADMIN_KEY);
    stop(node).await;
    admin.run_json(&format!("backup create --destination backups {database}")).await;

    original.append_events(5).await;
    original.commit().await;
    original.add_api_key("ss_leaked", true, true).await;
    original.source.execute(backdate).await;
    original.source.import(&site, &[]).await.assert_exit_code(0);
    let node = site.node_spec("data").start().await;
    let admin = CliUser::with_key(&site, &node, ADMIN_KEY);
    let prefix = &hex::encode(Sha256::digest("ss_leaked"))[..16];
    admin.run(&format!("api-keys revoke {prefix} --tenant {tenant_id}")).await.assert_exit_code(0);
    stop(node).await;
    admin.run_json(&format!("backup restore --replace --destination backups {database}")).await;

    let report = original.source.import(&site, &[]).await.json(0);
    assert_report_contains(&report, "differences", &["restore", "(events: 5)"]);
    assert_report_contains(&report, "differences", &["stays revoked"]);
    assert_eq!(original.source.import(&site, &[]).await.json(0)["counts"]["commitments"]["unchanged"], 1);
    let node = site.node_spec("data").start().await;
    let admin = CliUser::with_key(&site, &node, ADMIN_KEY);
    assert_eq!(node.api().with_key("ss_leaked").get(&author.path("head", "")).await.status, 401);
    site.write("export", node.api().get(&author.path("export", "")).await.text);
    site.write("records", admin.run_json(&format!("rewind records --tenant {tenant_id}")).await.to_string());
    let verified = admin.run_json("verify files export records").await.to_string();
    assert!(
        verified.contains("recorded a restore") && !verified.contains("commitment was made"),
        "{verified}"
    );
    original.source.remove().await;
}

pub(crate) async fn imported_events_with_hybrid_signatures_encryption_or_rounded_integers_verify(
    site: Arc<TestEnvironment>,
) {
    let (registration, events, hybrid) = crate::stateset_hybrid::vectors();
    let mut original = StateSetSourceStream::for_author(TestEventAuthor::for_stream(hybrid.stream)).await;
    let bytes =
        |pointer: &str| hex::decode(registration.pointer(pointer).unwrap().as_str().unwrap()).unwrap();
    let bundle = json!({ "ml_dsa_65_public_key": bytes("/public_key_bundle/ml_dsa_65_public_key") });
    let key = json!({
        "tenant_id": hybrid.stream.tenant_id, "agent_id": hybrid.agent_id, "key_id": 1, "status": "active",
        "public_key": bytea(bytes("/public_key")), "created_at": LONG_AGO, "key_algorithm": 5,
        "public_key_bundle": bytea(bundle.to_string()),
    });
    original.source.insert("agent_signing_keys", &[key]).await;
    original.add_key(&original.author, "active").await;
    original.append(&events.iter().map(Value::to_string).collect::<Vec<_>>()).await;

    // StateSet hashes the nearest double of a large integer. It also counts legacy events towards a base version.
    let mut inexact = Envelope::parse(&original.author.event("{}")).unwrap();
    inexact.payload = Payload::Plain(r#"{"n":9007199254740993}"#.into());
    inexact.payload_plain_hash =
        payload_plain_hash(&canonicalize(r#"{"n":9007199254740992}"#).unwrap(), None);
    inexact.agent_signature = original.author.key.sign(event_signing_hash(&inexact).as_bytes());
    inexact.base_version = Some(77);
    original.append(&[inexact.to_json()]).await;
    original.append_events(20).await;
    original.commit().await;
    original
        .source
        .execute(&format!("UPDATE ves_events SET sequenced_at = '{LONG_AGO}' WHERE sequence_number = 9"))
        .await;

    let report = original.source.import(&site, &[]).await.json(1);
    assert_report_contains(
        &report,
        "problems",
        &["sequence_number=4", "9007199254740993", "--round-large-numbers"],
    );
    let data = site.path("data").display().to_string();
    let accepting = ["serve", "--accept-incomplete-import", "--data", &data, "--port", "0"];
    stop(site.node_spec("data").invoked_as(site.path("bowline"), &accepting).start().await).await;
    stop(site.node_spec("data").start().await).await;
    let report = original.source.import(&site, &["--round-large-numbers"]).await.json(0);
    assert_report_contains(&report, "differences", &["rounded", "(events: 1)"]);
    assert_report_contains(&report, "differences", &["backwards", "(events: 1)"]);
    let node = site.node_spec("data").start().await;
    site.write("export.ndjson", node.api().get(&hybrid.path("export", "")).await.text);
    bowline(&site.path(""), &["verify", "export", "export.ndjson"]).await.assert_exit_code(0);
    let records = TestEventAuthor::for_stream(StreamId::new(
        hybrid.stream.tenant_id,
        IMPORT_SEQUENCER.parse().unwrap(),
    ));
    let records = records.read(&node.api(), 100).await;
    assert!(records.iter().any(|record| record.text.contains(r#""stored":"9007199254740993""#)));
    stop(node).await;
    assert_eq!(site.verify_store("data").await.json(0)["clean"], true);
    original.source.remove().await;
}
