//! Tests of the statements that operators paste into `psql`, on a database that the store has populated.
//!
//! They appear here as in the sequencer's runbook, with its `<placeholders>` filled in, so a renamed table or
//! column fails this test before it affects an operator.

use std::sync::Arc;

use bowline_store::{AgentKeyRecord, AgentKeyStatus, CommitmentOrigin, EventLogStore};
use bowline_types::{AgentId, BatchId, StreamId};
use bowline_ves::{Commitment, Draft, Hash, Tree};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Row};
use tracing::instrument::WithSubscriber;

use crate::support::{CapturedLog, TestDatabase, TestEngine, run};
use bowline_conformance::events::{append, at, draft, new_stream, signed};

const AGENT: AgentId = AgentId::from_bytes([2; 16]);

/// Creates two streams of 30 recent events, a commitment on the first stream, and two keys of one agent.
async fn populated(database: &TestDatabase) -> (Arc<dyn EventLogStore>, StreamId) {
    let store = database.open().await;
    let now = bowline_types::Timestamp::from_chrono(chrono::Utc::now()).to_string();
    let streams = [new_stream(), new_stream()];
    for stream in streams {
        let event = || signed(Draft { created_at: now.clone(), ..draft(stream) });
        append(&store, (0..30).map(|_| event()).collect()).await;
    }
    let stream = streams[0];
    let tree = Tree::new(store.leaves(stream, 1, 20).await.unwrap());
    let commitment = Commitment::seal(BatchId::random(), stream, &tree, 1, 20, Hash::ZERO, at(0)).unwrap();
    store.insert_commitment(commitment, Vec::new(), CommitmentOrigin::Client).await.unwrap();
    for (key_id, status) in [(1, AgentKeyStatus::Revoked), (2, AgentKeyStatus::Active)] {
        let key = AgentKeyRecord {
            tenant_id: stream.tenant_id,
            agent_id: AGENT,
            key_id,
            public_key: [key_id as u8; 32],
            status,
            valid_from: None,
            valid_to: None,
            revoked_at: None,
            revoked_reason: None,
            created_at: at(i64::from(key_id)),
        };
        store.register_agent_key(key).await.unwrap();
    }
    (store, stream)
}

async fn rows(connection: &mut PgConnection, sql: &str) -> Vec<PgRow> {
    let rows = sqlx::query(AssertSqlSafe(sql)).fetch_all(connection).await;
    rows.unwrap_or_else(|error| panic!("{sql}: {error}"))
}

#[test]
fn runbook_event_and_key_queries_work() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let (_store, stream) = populated(&database).await;
        let mut connection = database.connect().await;
        let tenant = stream.tenant_id;
        let store = stream.store_id;

        let by_tenant = rows(
            &mut connection,
            "SELECT tenant_id, COUNT(*)
             FROM events
             WHERE created_at > NOW() - INTERVAL '1 hour'
             GROUP BY tenant_id
             ORDER BY COUNT(*) DESC;",
        )
        .await;
        assert_eq!(by_tenant.iter().map(|row| row.get::<i64, _>(1)).collect::<Vec<_>>(), [30, 30]);

        let keys = rows(
            &mut connection,
            &format!(
                "SELECT * FROM agent_keys
                 WHERE agent_id = '{AGENT}' AND active = true;"
            ),
        )
        .await;
        assert_eq!(keys.iter().map(|row| row.get::<i64, _>("key_id")).collect::<Vec<_>>(), [2]);
        let rotation = rows(
            &mut connection,
            "SELECT agent_id, key_id, created_at
             FROM agent_keys
             ORDER BY created_at DESC
             LIMIT 10;",
        )
        .await;
        assert_eq!(rotation.iter().map(|row| row.get::<i64, _>("key_id")).collect::<Vec<_>>(), [2, 1]);

        let find_gaps = format!(
            "-- Find gaps in sequence
             WITH seq AS (
               SELECT sequence_number,
                      LAG(sequence_number) OVER (ORDER BY sequence_number) as prev_seq
               FROM events
               WHERE tenant_id = '{tenant}' AND store_id = '{store}'
             )
             SELECT * FROM seq WHERE sequence_number != prev_seq + 1;"
        );
        assert!(rows(&mut connection, &find_gaps).await.is_empty());
        let counted = rows(
            &mut connection,
            &format!(
                "SELECT COUNT(*) FROM events
                 WHERE tenant_id = '{tenant}'
                   AND store_id = '{store}'
                   AND sequence_number BETWEEN 5 AND 14;"
            ),
        )
        .await;
        assert_eq!(counted[0].get::<i64, _>(0), 10);
        // Check that the query can detect a gap.
        database.execute("DELETE FROM events WHERE sequence_number = 7").await;
        assert_eq!(rows(&mut connection, &find_gaps).await.len(), 1);
    });
}

#[test]
fn runbook_server_status_queries_work() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let (_store, _) = populated(&database).await;
        let mut connection = database.connect().await;
        let statements = [
            "SELECT pid, now() - pg_stat_activity.query_start AS duration, query
             FROM pg_stat_activity
             WHERE state != 'idle'
             ORDER BY duration DESC;",
            "SELECT * FROM pg_locks
             WHERE relation = 'sequence_counters'::regclass;",
            "SELECT count(*) FROM pg_stat_activity;",
            "SELECT count(*) FROM pg_stat_activity
             WHERE datname = 'stateset_sequencer';",
            "SELECT * FROM dead_letter_events
             ORDER BY created_at DESC
             LIMIT 100;",
            // The interval is longer than the runbook's, to guarantee that no connection is terminated.
            "SELECT pg_terminate_backend(pid)
             FROM pg_stat_activity
             WHERE datname = 'stateset_sequencer'
               AND state = 'idle'
               AND query_start < NOW() - INTERVAL '10 years';",
        ];
        for statement in statements {
            rows(&mut connection, statement).await;
        }
        // The runbook uses `tablename` and `indexname`, which this view has in no PostgreSQL version.
        let usage = "SELECT schemaname, relname, indexrelname, idx_scan, idx_tup_read
             FROM pg_stat_user_indexes
             ORDER BY idx_scan DESC;";
        assert!(!rows(&mut connection, usage).await.is_empty());
    });
}

#[test]
fn runbook_query_lists_dead_letters() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let (store, stream) = populated(&database).await;
        let letters = [1, 2].map(|n| crate::dead_letters::new_dead_letter(stream, n));
        for (n, letter) in (1..).zip(letters.clone()) {
            store.insert_dead_letters(vec![letter], crate::dead_letters::LIMITS, at(n)).await.unwrap();
        }
        let mut connection = database.connect().await;
        let found = rows(
            &mut connection,
            "SELECT * FROM dead_letter_events
             ORDER BY created_at DESC
             LIMIT 100;",
        )
        .await;
        let ids: Vec<_> = found.iter().map(|row| row.get::<uuid::Uuid, _>("event_id")).collect();
        assert_eq!(ids, [letters[1].event_id.uuid(), letters[0].event_id.uuid()]);
        let text = |column: &str| found[0].get::<String, _>(column);
        assert_eq!((text("status"), text("reason")), ("pending".to_owned(), "version_conflict".to_owned()));
        assert_eq!((text("payload"), found[0].get::<i32, _>("max_retries")), (letters[1].payload.clone(), 3));
    });
}

#[test]
fn runbook_tables_are_vacuumed_without_warnings() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let (_store, _) = populated(&database).await;
        let mut connection = database.connect().await;
        let canary = warnings_of(&mut connection, "DO $$ BEGIN RAISE WARNING 'canary'; END $$").await;
        assert_eq!(canary.len(), 1, "warnings are not seen");
        for table in ["events", "ves_events", "commitments"] {
            let warnings = warnings_of(&mut connection, &format!("VACUUM ANALYZE {table};")).await;
            assert!(warnings.is_empty(), "{table}: {warnings:?}");
        }
        // The planner has statistics for both the tables that hold the rows and those that the runbook names.
        for table in ["events", "ves_events", "commitments", "ves_commitments"] {
            let sql = format!("SELECT count(*) FROM pg_stats WHERE tablename = '{table}'");
            assert!(rows(&mut connection, &sql).await[0].get::<i64, _>(0) > 0, "{table} was not analyzed");
        }
    });
}

/// Runs a statement and returns the server's notices.
async fn warnings_of(connection: &mut PgConnection, sql: &str) -> Vec<String> {
    let log = CapturedLog::for_target("sqlx::postgres::notice");
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(connection).with_subscriber(log.clone()).await.unwrap();
    log.lines()
}
