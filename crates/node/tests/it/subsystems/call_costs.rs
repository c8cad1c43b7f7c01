//! What a call costs PostgreSQL, counted in statements, commits and index entries instead of time.
//!
//! The limits are the present counts with a little slack, so a change that adds a round trip to every call has to raise them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bowline_conformance::{FILLED_ROWS, TestDatabase, TestEngine};
use bowline_store::sql::{single_row, sql};
use bowline_store::{EventLogStore, PostgresStore};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::receiver::RecordingHttpReceiver;
use super::rig::{InProcessTestNode, run, until};

/// The statements from the request to the recorded end of the job, for a call that is not batched with any
/// other.
const STATEMENTS_MAX: u64 = 39;
const COMMITS_MAX: u64 = 7;

/// Records each transaction that writes to one of a call's tables.
const COUNT_COMMITS: &str = "
    CREATE TABLE commits (id bigint PRIMARY KEY);
    CREATE FUNCTION count_commit() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO commits VALUES (txid_current()) ON CONFLICT DO NOTHING; RETURN NULL; END $$;
    CREATE TRIGGER counted AFTER INSERT ON ves_events FOR EACH ROW EXECUTE FUNCTION count_commit();
    CREATE TRIGGER counted AFTER INSERT OR UPDATE ON action_calls FOR EACH ROW EXECUTE FUNCTION count_commit();
    CREATE TRIGGER counted AFTER INSERT OR UPDATE ON action_jobs FOR EACH ROW EXECUTE FUNCTION count_commit()";

mod postgres {
    use super::{TestEngine, run};

    #[test]
    fn call_takes_few_statements_and_commits() {
        run(TestEngine::Postgres, super::call_takes_few_statements_and_commits);
    }

    #[test]
    fn accepting_a_call_does_not_scan_pending_calls() {
        run(TestEngine::Postgres, super::accepting_a_call_does_not_scan_pending_calls);
    }

    #[test]
    fn reconciler_reads_dead_index_entries_once() {
        run(TestEngine::Postgres, super::reconciler_reads_dead_index_entries_once);
    }
}

fn request(key: u32) -> Value {
    json!({ "idempotency_key": key.to_string(), "arguments": { "amount": 500 } })
}

async fn query_number(store: &dyn EventLogStore, query: &'static str) -> u64 {
    single_row(sql(query).read(&store.engine()).await.unwrap()).unwrap().get("number").unwrap()
}

async fn call_takes_few_statements_and_commits(database: Arc<TestDatabase>) {
    let observer = database.open().await;
    database.execute(COUNT_COMMITS).await;
    let statements = Arc::new(AtomicU64::new(0));
    let mut config = database.postgres_config();
    config.url = counting_proxy(&database.url(), Arc::clone(&statements)).await;
    let (store, _) = PostgresStore::open(config).await.unwrap();
    let rig = InProcessTestNode::start_on(Arc::new(store), |_| {}).await;
    let receiver = RecordingHttpReceiver::start().await;
    rig.define_action("refund", &receiver.url(), json!({})).await;

    // Background tasks can only add to a call's count, so the smallest count is the call's own cost.
    let mut fewest = u64::MAX;
    let mut calls = 0;
    let mut commits_before = 0;
    // On a busy machine, a background task can overlap each of the first 40 calls.
    for key in 0..=400 {
        if key > 40 && fewest <= STATEMENTS_MAX {
            break;
        }
        calls = key;
        let before = statements.load(Ordering::Relaxed);
        let called = rig.admin.post("/api/v1/actions/refund/calls?wait=30", request(key)).await.success();
        assert_eq!(called["data"]["state"], "succeeded");
        let unfinished = "SELECT count(*) AS number FROM action_jobs WHERE state <> 'succeeded'";
        until(async || query_number(observer.as_ref(), unfinished).await == 0).await;
        fewest = fewest.min(statements.load(Ordering::Relaxed) - before);
        if key == 0 {
            commits_before = query_number(observer.as_ref(), "SELECT count(*) AS number FROM commits").await;
        }
    }
    let commits =
        query_number(observer.as_ref(), "SELECT count(*) AS number FROM commits").await - commits_before;
    assert!((10..=STATEMENTS_MAX).contains(&fewest), "{fewest} statements");
    assert!((1..=COMMITS_MAX).contains(&(commits / u64::from(calls))), "{commits} commits for {calls} calls");
    rig.stop().await;
    observer.close().await;
}

async fn accepting_a_call_does_not_scan_pending_calls(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start_with(&database, |config| config.approvals.enabled = true).await;
    let receiver = RecordingHttpReceiver::start().await;
    super::actions::require_review(&rig, &receiver).await;
    let patient = json!({ "approval": { "workflow": "Review" }, "open_calls_max": 1_000_000 });
    rig.define_action("refund", &receiver.url(), patient).await;
    rig.start_call("refund", request(0)).await;
    database.fill("action_calls", &[("call_id", "{id}"), ("story_id", "{id}")]).await;
    let calls = 50;
    for key in 1..=calls {
        rig.start_call("refund", request(key)).await;
    }
    rig.stop().await;

    // A session reports its statistics when it ends.
    let observer = database.open().await;
    let inserted = "SELECT n_tup_ins AS number FROM pg_stat_user_tables WHERE relname = 'action_calls'";
    until(async || query_number(observer.as_ref(), inserted).await > u64::from(FILLED_ROWS + calls)).await;
    let read = "SELECT seq_tup_read + (SELECT sum(idx_tup_read)::bigint FROM pg_stat_user_indexes i WHERE i.relid = t.relid)
        AS number FROM pg_stat_user_tables t WHERE relname = 'action_calls'";
    let read = query_number(observer.as_ref(), read).await;
    // Counting open calls on each admission would read the backlog 50 times. The reconciler does read it
    // after a definition changes.
    assert!(read < u64::from(FILLED_ROWS) * 10, "{calls} calls read {read} entries");
    observer.close().await;
}

async fn reconciler_reads_dead_index_entries_once(database: Arc<TestDatabase>) {
    let observer = database.open().await;
    // Rows that were rolled back are dead at once, whatever the server's other transactions can still see.
    database.execute("ALTER TABLE action_calls SET (autovacuum_enabled = false)").await;
    let dead_calls = format!(
        "BEGIN;
         INSERT INTO action_calls SELECT id, id, id, id, id, '', 0, 1, 'waiting', 1, repeat('x', 500)
         FROM (SELECT md5(n::text)::uuid AS id FROM generate_series(1, {FILLED_ROWS}) n) ids;
         ROLLBACK"
    );
    database.execute(&dead_calls).await;
    let rig = InProcessTestNode::start_with(&database, |_| {}).await;
    let receiver = RecordingHttpReceiver::start().await;

    // A changed definition wakes the reconciler.
    let scans =
        "SELECT idx_scan AS number FROM pg_stat_user_indexes WHERE indexrelname = 'action_calls_pending'";
    let changes = AtomicU64::new(0);
    until(async || {
        let url = format!("{}?version={}", receiver.url(), changes.fetch_add(1, Ordering::Relaxed));
        rig.define_action("refund", &url, json!({})).await;
        query_number(observer.as_ref(), scans).await >= 20
    })
    .await;
    let read = "SELECT max(idx_tup_read) AS number FROM pg_stat_user_indexes
        WHERE indexrelname IN ('action_calls_pending', 'action_calls_queued')";
    let read = query_number(observer.as_ref(), read).await;
    assert!(read <= u64::from(FILLED_ROWS) * 3, "the reconciler read {read} entries");
    rig.stop().await;
    observer.close().await;
}

/// Forwards connections to the database, and counts the statements that they execute. Returns its URL.
async fn counting_proxy(url: &str, statements: Arc<AtomicU64>) -> String {
    let mut url = reqwest::Url::parse(url).unwrap();
    let server = format!("{}:{}", url.host_str().unwrap(), url.port().unwrap_or(5432));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    url.set_host(Some("127.0.0.1")).unwrap();
    url.set_port(Some(listener.local_addr().unwrap().port())).unwrap();
    url.set_query(Some("sslmode=disable"));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(&server).await.unwrap();
            tokio::spawn(forward(client, server, Arc::clone(&statements)));
        }
    });
    url.into()
}

async fn forward(client: TcpStream, server: TcpStream, statements: Arc<AtomicU64>) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
    // Every message except the first begins with a type byte. The length field includes its own four bytes.
    let mut message = Vec::new();
    loop {
        let length = from_client.read_u32().await?;
        message.extend(length.to_be_bytes());
        (&mut from_client).take(u64::from(length) - 4).read_to_end(&mut message).await?;
        to_server.write_all(&message).await?;
        let kind = from_client.read_u8().await?;
        // `Execute` and `Query`.
        statements.fetch_add(u64::from(matches!(kind, b'E' | b'Q')), Ordering::Relaxed);
        message = vec![kind];
    }
}
