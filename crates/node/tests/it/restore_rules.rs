//! Tests that no table can be added without a decision on what a restore does to it.

use bowline_store::sql::{decode, dialects};

use crate::database::{TestEngine, new_database};

/// Tables that only one engine has.
const SQLITE_ONLY: [&str; 4] = ["ves_id_entries", "ves_id_levels", "ves_leaves", "ves_tiles"];
const POSTGRES_ONLY: [&str; 1] = ["archive_event_ids"];

pub(crate) async fn every_table_has_one_restore_rule(engine: TestEngine) {
    let database = new_database(engine).await;
    let store = database.open().await;
    let select = dialects(
        "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite_%'",
        "SELECT relname::text AS name FROM pg_class WHERE relkind = 'r' AND relnamespace = current_schema()::regnamespace",
    );
    let mut tables: Vec<String> =
        decode(&select.read(&store.engine()).await.unwrap(), |row| row.get("name")).unwrap();
    let absent = if matches!(engine, TestEngine::Sqlite) { &POSTGRES_ONLY[..] } else { &SQLITE_ONLY };
    let mut declared: Vec<_> =
        bowline_node::restore_rules().flat_map(|rule| rule.tables()).copied().collect();
    declared.retain(|table| !absent.contains(table));
    tables.sort_unstable();
    declared.sort_unstable();
    assert_eq!(tables, declared, "declare each table in its subsystem's `restore_rules`");
    store.close().await;
    database.remove().await;
}
