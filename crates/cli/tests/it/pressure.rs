//! One tenant attacks a node in every way at once, and a well-behaved tenant must still be served.
//!
//! Each attack is a function in [`attacks`] that runs until it is dropped. The node must stay within the
//! memory of a small machine, pass its health checks, and reject none of the neighbour's requests. Latency is
//! printed, not asserted; `cargo xtask soak` measures it on an otherwise idle machine. Fairness is asserted
//! as each tenant's share of the writes.

use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_http::CHUNK_ITEMS_MAX;
use bowline_ves::{Draft, Receipt};
use serde_json::{Value, json};

use crate::author::{INGEST_PATH, TestEventAuthor};
use crate::client::TestApiClient;
use crate::node::Node;
use crate::site::{TestEnvironment, closed_port, soak_secs, until};
use crate::wire::RawHttpConnection;

/// The limit on the node's resident memory.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// The limit on the node's address space, which also counts allocations that are never touched.
const ADDRESS_BYTES_MAX: u64 = 4 << 30;
/// The minimum number of rounds of the neighbour's requests, both alone and under attack.
const ROUNDS: usize = 200;
/// Low connection limits, so that an attack exhausts them quickly.
const CONFIG: &str = "line:\n  limits:\n    connections_max: 400\n    stream_connections_max: 64\n";

/// The attacker's source address. The neighbour uses the default one.
const ATTACKER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const HISTORY_BATCHES: usize = 8;
const HISTORY_BATCH: usize = 125;
const PAYLOAD_BYTES: usize = 16_000;
const UNREAD_RESPONSES: usize = 100;
const OPEN_BODIES: usize = 100;
const SILENT_CONNECTIONS: usize = 600;
const FOLLOWED_STREAMS: usize = 100;
const STORES_PER_LIST: usize = 100;
const ABANDONED_READS: usize = 100;
const LARGE_BATCHES: usize = 20;
const LARGE_BATCH: u64 = 1_000;
const LARGE_PAYLOADS: usize = 100;
const LARGE_PAYLOAD_ITEMS: usize = 2_000;
/// The event type whose schema has a regular expression.
const PATTERN_EVENT: &str = "pattern";
const EXPANDING_TEMPLATE_TESTS: usize = 20;
/// The event type that triggers the action with the expanding template.
const EXPANDING_TEMPLATE_EVENT: &str = "grows";
const LARGEST_PAYLOAD_BYTES: usize = 1_000_000;
const LARGE_TRIGGERS: usize = 40;

/// The memory budget for in-flight bodies and responses in the test of unread responses, followed by the
/// margin for all of the node's other memory.
const IN_FLIGHT_BYTES: u64 = 32 << 20;
const MARGIN_BYTES: u64 = 128 << 20;
/// Together, the attacker's schemas make a list response of 5 MB.
const SCHEMAS: usize = 60;
const SCHEMA_BYTES: usize = 90_000;
const UNREAD_LISTS: usize = 150;
const ROUNDS_DURING_UNREAD_RESPONSES: usize = 30;

/// The request counts of the two tenants in the fairness test.
const BACKLOG_REQUESTS: usize = 40;
const LATE_REQUESTS: usize = 12;

/// The attacking tenant and the node under test.
#[derive(Debug, Clone)]
struct AttackingTenant {
    node: Arc<Node>,
    /// A client with a read-only key.
    api: TestApiClient,
    /// A client with a key that may write.
    writer: TestApiClient,
    author: TestEventAuthor,
    /// The path of the test endpoint for the action with the expanding template.
    expanding_action_path: String,
}

type Attack = Pin<Box<dyn Future<Output = ()>>>;

/// Returns every attack. Add new ones to this list.
fn attacks(attacker: &AttackingTenant) -> Vec<Attack> {
    vec![
        Box::pin(attack_with_unread_responses(attacker.clone())),
        Box::pin(attack_with_unfinished_bodies(attacker.clone())),
        Box::pin(attack_with_nonexistent_streams(attacker.clone())),
        Box::pin(attack_with_silent_connections(attacker.clone())),
        Box::pin(attack_with_unlimited_stores(attacker.clone())),
        Box::pin(attack_with_abandoned_scans(attacker.clone())),
        Box::pin(attack_with_cpu_heavy_requests(attacker.clone())),
        Box::pin(attack_with_expanding_templates(attacker.clone())),
        Box::pin(attack_with_maximum_size_triggers(attacker.clone())),
    ]
}

/// Requests the largest pages and exports, and never reads the responses.
async fn attack_with_unread_responses(attacker: AttackingTenant) {
    let page = attacker.author.path("events", "&limit=1000&receipts=true");
    let export = attacker.author.path("export", "");
    loop {
        let mut unread = Vec::new();
        for at in 0..UNREAD_RESPONSES {
            let path = if at % 2 == 0 { &page } else { &export };
            unread.push(attacker.send(&format!("GET {path} HTTP/1.1"), "").await);
        }
        sleep_between_waves().await;
    }
}

/// Sends bodies of nearly the maximum size, and never finishes them.
async fn attack_with_unfinished_bodies(attacker: AttackingTenant) {
    let chunk = format!("{:x}\r\n{}\r\n", 1 << 20, " ".repeat(1 << 20));
    loop {
        let mut open = Vec::new();
        for _ in 0..OPEN_BODIES {
            let head = format!("POST {INGEST_PATH} HTTP/1.1\r\nTransfer-Encoding: chunked");
            let Some(mut wire) = attacker.send(&head, "").await else { continue };
            for _ in 0..8 {
                // The node closes the connection if it rejects the body, and the send blocks if the node
                // stops reading.
                let sent = tokio::time::timeout(Duration::from_millis(100), wire.send(&chunk)).await;
                if !matches!(sent, Ok(Ok(()))) {
                    break;
                }
            }
            open.push(wire);
        }
        sleep_between_waves().await;
    }
}

/// Follows more nonexistent streams than the limit allows.
async fn attack_with_nonexistent_streams(attacker: AttackingTenant) {
    loop {
        let mut followed = Vec::new();
        for _ in 0..FOLLOWED_STREAMS {
            let path = attacker.author.in_other_store().path("stream", "");
            followed.push(attacker.send(&format!("GET {path} HTTP/1.1"), "").await);
        }
        sleep_between_waves().await;
    }
}

/// Opens connections and sends nothing.
async fn attack_with_silent_connections(attacker: AttackingTenant) {
    loop {
        let mut silent = Vec::new();
        for _ in 0..SILENT_CONNECTIONS {
            silent.extend(RawHttpConnection::connect_from(ATTACKER, &attacker.node).await);
        }
        sleep_between_waves().await;
    }
}

/// Keeps creating stores and listing all of them.
async fn attack_with_unlimited_stores(attacker: AttackingTenant) {
    loop {
        for _ in 0..STORES_PER_LIST {
            let author = attacker.author.in_other_store();
            // A rejection because the tenant's quota is full is acceptable too.
            drop(
                attacker.writer.try_request("POST", INGEST_PATH, author.ingest_body(&author.events(1))).await,
            );
        }
        drop(attacker.api.try_request("GET", "/api/v1/ves/streams", "").await);
    }
}

/// Sends queries that need a scan of every event, and resets the connection without waiting for the response.
async fn attack_with_abandoned_scans(attacker: AttackingTenant) {
    let path = attacker.author.path("events", "&entity_type=none&limit=1000");
    loop {
        for _ in 0..ABANDONED_READS {
            if let Some(wire) = attacker.send(&format!("GET {path} HTTP/1.1"), "").await {
                wire.reset();
            }
        }
        sleep_between_waves().await;
    }
}

/// Sends many CPU-heavy requests at once: batches and payloads of the maximum size, with a pattern that
/// examines every character.
async fn attack_with_cpu_heavy_requests(attacker: AttackingTenant) {
    let items = vec![json!({"a": "ab".repeat(100)}); LARGE_PAYLOAD_ITEMS];
    let payload = json!({"eventType": PATTERN_EVENT, "payload": items}).to_string();
    loop {
        let batches: Vec<String> = (0..LARGE_BATCHES).map(|_| attacker.large_batch()).collect();
        let appended =
            batches.into_iter().map(|batch| attacker.writer.try_request("POST", INGEST_PATH, batch));
        let validated = (0..LARGE_PAYLOADS)
            .map(|_| attacker.api.try_request("POST", "/api/v1/schemas/validate", payload.clone()));
        futures_util::future::join(
            futures_util::future::join_all(appended),
            futures_util::future::join_all(validated),
        )
        .await;
        sleep_between_waves().await;
    }
}

/// Calls the test endpoint of an action whose output expands with each part of its template, and triggers
/// that action with an event of the maximum size.
async fn attack_with_expanding_templates(attacker: AttackingTenant) {
    let event = json!({"event": {"x": "x".repeat(PAYLOAD_BYTES)}}).to_string();
    let largest = json!({"x": "x".repeat(LARGEST_PAYLOAD_BYTES)}).to_string();
    loop {
        let draft =
            Draft { event_type: EXPANDING_TEMPLATE_EVENT.to_owned(), ..attacker.author.draft(&largest) };
        drop(
            attacker
                .writer
                .try_request("POST", INGEST_PATH, attacker.author.ingest_body(&[attacker.author.sign(draft)]))
                .await,
        );
        let tests = (0..EXPANDING_TEMPLATE_TESTS)
            .map(|_| attacker.writer.try_request("POST", &attacker.expanding_action_path, event.clone()));
        drop(futures_util::future::join_all(tests).await);
        sleep_between_waves().await;
    }
}

/// Creates enabled triggers with megabytes of values until the node rejects one, and then deletes them.
async fn attack_with_maximum_size_triggers(attacker: AttackingTenant) {
    let values = vec![json!("x".repeat(1_000)); 400];
    let condition = json!({"condition_type": "field_match", "field": "a", "operator": "in", "value": values});
    let trigger = json!({"name": "large", "registry": "line", "conditions": [condition], "actions": []});
    loop {
        let mut created = Vec::new();
        while created.len() < LARGE_TRIGGERS
            && let Some(one) = attacker.create_trigger(&trigger).await
        {
            created.push(one);
        }
        sleep_between_waves().await;
        for one in created {
            attacker.delete_trigger(&one).await;
        }
    }
}

/// Sleeps between two waves of an attack.
async fn sleep_between_waves() {
    tokio::time::sleep(Duration::from_secs(5)).await;
}

impl AttackingTenant {
    async fn new(node: Arc<Node>) -> Self {
        let root = node.api();
        let author = TestEventAuthor::registered(&root).await;
        let payload = format!("\"{}\"", "x".repeat(PAYLOAD_BYTES));
        for _ in 0..HISTORY_BATCHES {
            let batch: Vec<String> = (0..HISTORY_BATCH).map(|_| author.event(&payload)).collect();
            assert_eq!(author.ingest(&root, &batch).await.events_accepted, HISTORY_BATCH as u64);
        }
        let pattern =
            json!({"type": "array", "items": {"properties": {"a": {"pattern": "^(a|b)*a(a|b){20}c$"}}}});
        let schema =
            json!({"tenantId": author.stream.tenant_id, "eventType": PATTERN_EVENT, "schemaJson": pattern});
        root.post("/api/v1/schemas", schema.to_string()).await.json();
        let api = create_key_client(&root, &author, true).await.with_local_address(ATTACKER);
        let writer = create_key_client(&root, &author, false).await.with_local_address(ATTACKER);
        let text = format!("{{{{ {} }}}}", vec!["x"; 60].join(" ~ "));
        let url = format!("https://localhost:{}/", closed_port());
        let config = json!({"url": url, "body_template": vec![text; 200]});
        let trigger = json!({
            "name": "grows", "registry": "line", "conditions": [{"condition_type": "event_type_equals", "value": EXPANDING_TEMPLATE_EVENT}],
            "actions": [{"action_type": "rest", "config": config}],
        });
        let created = writer.post("/api/v1/triggers", trigger.to_string()).await;
        assert_eq!(created.status, 201, "{}", created.text);
        let created = &created.body()["data"];
        let growing_action = format!(
            "/api/v1/triggers/{}/actions/{}/test",
            created["id"].as_str().unwrap(),
            created["actions"][0]["id"].as_str().unwrap()
        );
        Self { node, api, writer, author, expanding_action_path: growing_action }
    }

    /// Returns the body of a batch of the maximum size. Signing is the attacker's own work, so the thread
    /// yields after each event: the scheduler lets even an idle-priority thread keep a core for a whole tick.
    fn large_batch(&self) -> String {
        let events = (0..LARGE_BATCH).flat_map(|_| {
            std::thread::yield_now();
            self.author.events(1)
        });
        self.author.ingest_body(&events.collect::<Vec<_>>())
    }

    /// Creates a trigger and returns the node's representation of it, or `None` if the request fails.
    async fn create_trigger(&self, trigger: &Value) -> Option<Value> {
        let answer = self.writer.try_request("POST", "/api/v1/triggers", trigger.to_string()).await.ok()?;
        let is_expected = matches!(answer.status, 201 | 409 | 429 | 503 | 504);
        assert!(is_expected, "{} {}", answer.status, answer.text);
        (answer.status == 201).then(|| answer.body()["data"].clone())
    }

    async fn delete_trigger(&self, trigger: &Value) {
        let path = format!("/api/v1/triggers/{}", trigger["id"].as_str().unwrap());
        drop(self.writer.try_request("DELETE", &path, "").await);
    }

    /// Sends a request without reading the response. Returns `None` if connecting or sending fails.
    async fn send(&self, head: &str, body: &str) -> Option<RawHttpConnection> {
        let mut wire = RawHttpConnection::connect_from(ATTACKER, &self.node).await.ok()?;
        let request = format!("{head}\r\nHost: node\r\nx-api-key: {}\r\n\r\n{body}", self.api.key());
        wire.send(&request).await.ok()?;
        Some(wire)
    }
}

async fn create_key_client(root: &TestApiClient, author: &TestEventAuthor, read_only: bool) -> TestApiClient {
    let request = json!({"tenantId": author.stream.tenant_id, "readOnly": read_only});
    let created =
        root.post(&format!("/api/v1/agents/{}/api-keys", author.agent_id), request.to_string()).await;
    root.with_key(created.json()["apiKey"].as_str().unwrap())
}

/// The well-behaved tenant: it appends, reads what it appended, and checks the node's health.
struct WellBehavedTenant {
    api: TestApiClient,
    author: TestEventAuthor,
}

impl WellBehavedTenant {
    async fn run_round(&self) -> Duration {
        let began = Instant::now();
        self.author.append_events(&self.api, 3).await;
        let page = self.api.get(&self.author.path("events", "&limit=10")).await;
        assert_eq!((page.status, self.api.get("/health").await.status), (200, 200), "{}", page.text);
        began.elapsed()
    }

    /// Runs at least `ROUNDS` rounds for at least `time_min`. Returns the 99th percentile latency and the
    /// number of rounds.
    async fn measure_p99_latency(&self, time_min: Duration) -> (Duration, usize) {
        let began = Instant::now();
        let mut rounds = Vec::new();
        while rounds.len() < ROUNDS || began.elapsed() < time_min {
            rounds.push(self.run_round().await);
        }
        rounds.sort_unstable();
        (rounds[(rounds.len() * 99 / 100).min(rounds.len() - 1)], rounds.len())
    }
}

/// Makes the scheduler treat this thread's core as idle. With only a low priority, the node's threads would
/// all share the other core.
fn set_idle_priority() {
    let thread = std::fs::read_link("/proc/thread-self").unwrap();
    let mut chrt = std::process::Command::new("chrt");
    assert!(chrt.args(["--idle", "--pid", "0"]).arg(thread.file_name().unwrap()).status().unwrap().success());
}

pub(crate) async fn a_neighbour_is_served_while_a_tenant_attacks(site: Arc<TestEnvironment>) {
    let limited = vec!["prlimit".to_owned(), format!("--as={ADDRESS_BYTES_MAX}")];
    let node = Arc::new(site.node_spec("data").config(CONFIG).with_wrapper(limited).start().await);
    let root = node.api();
    let author = TestEventAuthor::registered(&root).await;
    let neighbour = WellBehavedTenant { api: create_key_client(&root, &author, false).await, author };
    let attacker = AttackingTenant::new(Arc::clone(&node)).await;
    let (alone, rounds_alone) =
        neighbour.measure_p99_latency(Duration::from_secs(soak_secs().map_or(0, |secs| secs / 10))).await;
    // The attacks run on a separate thread, so that the neighbour's latencies measure only the node.
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let attacking = std::thread::spawn(move || {
        // A real attacker would use its own machine, so this one gets only the CPU time that the node and the
        // neighbour leave unused.
        rustix::process::setpriority_process(None, 19).unwrap();
        if soak_secs().is_some() {
            set_idle_priority();
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            tokio::select! {
                _ = futures_util::future::join_all(attacks(&attacker)) => {}
                _ = stopped => {}
            }
        });
    });
    let (p99_under_attack, rounds_under_attack) =
        neighbour.measure_p99_latency(Duration::from_secs(soak_secs().unwrap_or(10))).await;
    let has_ended_early = attacking.is_finished();
    let memory = node.peak_memory_bytes();
    // Stop the attacker before any assertion can fail, because its thread would keep the node running.
    drop(stop);
    attacking.join().unwrap();
    assert!(!has_ended_early, "an attack ended early");
    println!("alone {alone:?}, beside an attacker {p99_under_attack:?}, {} MiB", memory >> 20);
    assert!(memory < MEMORY_BYTES_MAX, "{} MiB", memory >> 20);
    let head = neighbour.author.head(&neighbour.api).await;
    assert_eq!(head["head_sequence"], 3 * (rounds_alone + rounds_under_attack));
}

pub(crate) async fn a_tenant_with_a_backlog_gets_an_equal_share_of_the_writes(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config("line: {limits: {group_events_max: 1}}").start().await;
    let busy = TestEventAuthor::registered(&node.api()).await;
    let neighbour = TestEventAuthor::registered(&node.api()).await;
    let share = |order: &str| order[..2 * LATE_REQUESTS].matches('L').count();
    let order = write_order(&site, &node, [&busy, &neighbour]).await;
    // Up to three writes of the backlog were already in progress.
    assert!(share(&order) >= LATE_REQUESTS - 2, "the neighbour did not get half of the writes: {order}");
    assert!(!order.contains("LLL"), "the backlog did not get half of the writes: {order}");

    // As a control, use two streams of one tenant. They share a FIFO queue, so the late requests do not
    // overtake the backlog.
    let order = write_order(&site, &node, [&busy, &busy.in_other_store()]).await;
    assert_eq!(share(&order), 0, "{order}");
}

/// The order in which the first author's backlog (`.`) and the second's late requests (`L`) are written. The store is locked
/// until all are queued, so the result does not depend on timing.
async fn write_order(site: &TestEnvironment, node: &Node, authors: [&TestEventAuthor; 2]) -> String {
    let root = node.api();
    let mut clients = Vec::new();
    for (author, (count, mark)) in authors.into_iter().zip([(BACKLOG_REQUESTS, '.'), (LATE_REQUESTS, 'L')]) {
        let api = create_key_client(&root, author, false).await;
        author.append_events(&api, 1).await;
        clients.push((author, api, author.events(count as u64), mark));
    }
    let lock = site.block_appends("data").await;
    let mut requests = tokio::task::JoinSet::new();
    for (author, api, events, mark) in clients {
        for event in events {
            let author = author.clone();
            let api = api.clone();
            requests.spawn(async move {
                let receipt = Receipt::parse(author.ingest(&api, &[event]).await.receipts()[0]).unwrap();
                (receipt.sequenced_at, mark)
            });
        }
        let queued = format!("\nbowline_pending_events {}\n", requests.len());
        until(async || root.get("/metrics").await.text.contains(&queued)).await;
    }
    drop(lock);
    let mut writes = requests.join_all().await;
    writes.sort_unstable();
    writes.into_iter().map(|(_, mark)| mark).collect()
}

pub(crate) async fn stream_list_spanning_several_chunks_is_complete(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let root = node.api();
    let author = TestEventAuthor::registered(&root).await;
    let mut stores = Vec::new();
    for _ in 0..=CHUNK_ITEMS_MAX {
        let author = author.in_other_store();
        author.append_events(&root, 1).await;
        stores.push(author.stream.store_id.to_string());
    }
    stores.sort_unstable();
    let listed = create_key_client(&root, &author, true).await.get("/api/v1/ves/streams").await.json();
    let found = listed["data"].as_array().unwrap().iter().map(|head| head["store_id"].as_str().unwrap());
    assert_eq!(found.collect::<Vec<_>>(), stores);
    assert_eq!(listed["count"], stores.len());
}

pub(crate) async fn unread_responses_stay_within_tenant_memory_share(site: Arc<TestEnvironment>) {
    // The slow-reader timeout is long, so only the memory limit can drop an unread response during the test.
    let config = format!(
        "line:\n  limits:\n    bytes_in_flight_max: {IN_FLIGHT_BYTES}\n    body_bytes_max: {}\n    slow_reader_secs_max: 600\n",
        4 << 20
    );
    let node = Arc::new(site.node_spec("data").config(&config).start().await);
    let root = node.api();
    let author = TestEventAuthor::registered(&root).await;
    let neighbour = WellBehavedTenant { api: create_key_client(&root, &author, false).await, author };
    let attacker = AttackingTenant::new(Arc::clone(&node)).await;
    let tenant_id = attacker.author.stream.tenant_id;
    for number in 0..SCHEMAS {
        let schema = json!({"type": "object", "description": "x".repeat(SCHEMA_BYTES)});
        let large =
            json!({"tenantId": tenant_id, "eventType": format!("large-{number}"), "schemaJson": schema});
        root.post("/api/v1/schemas", large.to_string()).await.json();
    }
    neighbour.run_round().await;
    let before = node.peak_memory_bytes();
    let paths = [
        "/api/v1/schemas".to_owned(),
        attacker.author.path("events", "&limit=1000&receipts=true"),
        attacker.author.path("export", ""),
    ];
    let mut unread = Vec::new();
    for path in paths.iter().cycle().take(UNREAD_LISTS) {
        unread.push(attacker.send(&format!("GET {path} HTTP/1.1"), "").await);
    }
    // The attacker's requests are rejected with an error that names its tenant.
    let mut refused = None;
    until(async || {
        let answer = attacker.api.get("/api/v1/schemas?event_type=none").await;
        refused = (answer.status != 200).then_some(answer);
        refused.is_some()
    })
    .await;
    let refused = refused.unwrap();
    assert_eq!(refused.status, 503, "{}", refused.text);
    assert_eq!(refused.body()["error"]["details"]["tenant_id"], json!(tenant_id), "{}", refused.text);
    assert!(refused.body()["error"]["retry_after"].as_u64() >= Some(1), "{}", refused.text);
    // The neighbour is served each time.
    for _ in 0..ROUNDS_DURING_UNREAD_RESPONSES {
        neighbour.run_round().await;
        let schemas = neighbour.api.get("/api/v1/schemas").await;
        assert_eq!(schemas.status, 200, "{}", schemas.text);
    }
    let taken = node.peak_memory_bytes() - before;
    println!("{} MiB for {UNREAD_LISTS} unread answers", taken >> 20);
    assert!(taken < IN_FLIGHT_BYTES + MARGIN_BYTES, "{} MiB", taken >> 20);
    drop(unread);
}
