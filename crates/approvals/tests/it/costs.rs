//! Tests that with 100,000 open approvals, the cost of an inbox depends only on its page size and that of the
//! projection only on its events.
//!
//! The rows are copies of one approval's rows, inserted directly with SQL, which is faster than signing that
//! many events.

use std::sync::Arc;

use bowline_approvals::{ApprovalService, ApprovalsProjection, Config, approvals_stream};
use bowline_conformance::events::signer;
use bowline_conformance::{TestDatabase, TestEngine};
use bowline_event_log::{EventLogDependencies, EventLogService};
use bowline_projection::Projection as _;
use bowline_runtime::Clock;
use bowline_store::{EventLogStore, ReadQuery};
use bowline_types::Secret;

use crate::rig::{APPROVED, ApprovalsFixture};
use crate::time::wait_for_projection;

const OPEN_APPROVALS: u32 = 100_000;
const PAGE: usize = 50;

/// Adds copies of the only approval, which are older than it and wait for the same role.
async fn insert_approval_copies(database: &TestDatabase) {
    let id = match database.engine() {
        TestEngine::Sqlite => "CAST(printf('%016d', n) AS BLOB)",
        TestEngine::Postgres => "md5(n::text)::uuid",
    };
    let copies = format!(
        "WITH RECURSIVE copies (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM copies WHERE n < {OPEN_APPROVALS})"
    );
    // Only rows of the page are read, so the others need no body.
    database
        .execute(&format!(
            "{copies}
             INSERT INTO approval_entries (tenant_id, kind, entry_id, first_number, status, workflow_id, requester_id, due_at, body)
             SELECT tenant_id, kind, {id}, -n, status, workflow_id, requester_id, due_at,
                 CASE WHEN n <= {PAGE} THEN body ELSE '' END
             FROM approval_entries CROSS JOIN copies WHERE kind = 1"
        ))
        .await;
    database
        .execute(&format!(
            "{copies}
             INSERT INTO approval_places (tenant_id, who, is_awaited, entry_id, first_number)
             SELECT tenant_id, who, is_awaited, {id}, -n FROM approval_places CROSS JOIN copies
             WHERE who = 'role:APPROVER'"
        ))
        .await;
    if database.engine() == TestEngine::Postgres {
        database.execute("ANALYZE approval_entries").await;
        database.execute("ANALYZE approval_places").await;
    }
}

pub(crate) async fn inbox_reads_one_page_among_100000_open_approvals(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let bob = rig.person("bob", &["APPROVER"]).await;
    let cat = rig.person("cat", &["APPROVER"]).await;
    let workflow = rig.publish().await;
    let id = rig.submit_purchase(&ann, &workflow).await.id;
    assert_eq!(rig.decide(&cat, id, APPROVED).await.unwrap().votes.len(), 1);
    wait_for_projection(&rig).await;
    rig.store.close().await;
    insert_approval_copies(&database).await;

    let clock = Arc::clone(&rig.clock) as Arc<dyn Clock>;
    let read_inbox = |store: Arc<dyn EventLogStore>| async move {
        let dependencies = EventLogDependencies { store, signer: signer(), clock, payloads: None };
        // Reading needs none of the event log's background tasks.
        let (_, line) = EventLogService::build(&bowline_event_log::Config::default(), dependencies);
        let service =
            ApprovalService::new(line, &Secret::new("a secret of all processes"), Config::default());
        let inbox = service.inbox(&bob, PAGE).await.unwrap();
        assert_eq!((inbox.len(), inbox[0].id, inbox[0].votes.len()), (PAGE, id, 1));
    };
    database.assert_bounded_reads("an inbox", read_inbox).await;

    let stream = approvals_stream(rig.tenant_id);
    let project = |store: Arc<dyn EventLogStore>| async move {
        // Project the last event again. The state machine rejects the repeated action, but the approval's
        // rows are still rewritten.
        let head = store.head(stream).await.unwrap().unwrap().head;
        let events = store.read(ReadQuery::from(stream, head, 1)).await.unwrap().events;
        assert_eq!(events[0].envelope.entity_id, id.to_string());
        let effects = ApprovalsProjection::new(store.engine()).project(stream, &events).await.unwrap();
        store.engine().transact(effects).await.unwrap();
    };
    database.assert_bounded_reads("a page of the projection", project).await;
}
