//! The objects of a schema that are the line's: those that its migrations make.
//!
//! A restore moves these and no others, since an operator may keep tables of their own beside them.

use sqlx::PgConnection;

use crate::migrations::Schema;

/// Every table that a migration makes.
pub(super) fn table_names(known: &Schema) -> Vec<&'static str> {
    made(known, "CREATE TABLE ").chain(["schema_migrations"]).collect()
}

/// Every function that a migration makes; none takes anything.
fn function_names(known: &Schema) -> Vec<&'static str> {
    made(known, "CREATE FUNCTION ").collect()
}

/// The names in the lines of migrations that begin like this.
fn made(known: &Schema, beginning: &'static str) -> impl Iterator<Item = &'static str> {
    let name = move |line: &'static str| {
        line.strip_prefix(beginning)?.trim_start_matches("IF NOT EXISTS ").split([' ', '(']).next()
    };
    known.migrations().flat_map(|(_, migration)| migration.postgres.lines()).filter_map(name)
}

/// The line's functions that a schema holds.
pub(super) async fn present_functions(
    connection: &mut PgConnection,
    known: &Schema,
    schema: &str,
) -> sqlx::Result<Vec<String>> {
    sqlx::query_scalar(
        "SELECT proname::text FROM pg_proc WHERE proname = ANY($1) AND pronargs = 0
         AND pronamespace = $2::regnamespace ORDER BY 1",
    )
    .bind(function_names(known))
    .bind(schema)
    .fetch_all(connection)
    .await
}

/// The line's views that a schema holds.
pub(super) async fn present_views(
    connection: &mut PgConnection,
    known: &Schema,
    schema: &str,
) -> sqlx::Result<Vec<String>> {
    sqlx::query_scalar(
        "SELECT relname::text FROM pg_class WHERE relkind = 'v' AND relname = ANY($1)
         AND relnamespace = $2::regnamespace ORDER BY 1",
    )
    .bind(made(known, "CREATE VIEW ").collect::<Vec<_>>())
    .bind(schema)
    .fetch_all(connection)
    .await
}

/// The line's tables that a schema holds, those with rows of their own and those made of partitions.
pub(super) async fn present(
    connection: &mut PgConnection,
    known: &Schema,
    schema: &str,
) -> sqlx::Result<Vec<String>> {
    sqlx::query_scalar(
        "SELECT relname::text FROM pg_class WHERE relkind IN ('r', 'p') AND relname = ANY($1)
         AND relnamespace = $2::regnamespace ORDER BY 1",
    )
    .bind(table_names(known))
    .bind(schema)
    .fetch_all(connection)
    .await
}

/// The line's extended statistics that a schema holds. Unlike indexes, they do not move with their table.
pub(super) async fn present_statistics(
    connection: &mut PgConnection,
    known: &Schema,
    schema: &str,
) -> sqlx::Result<Vec<String>> {
    sqlx::query_scalar(
        "SELECT stxname::text FROM pg_statistic_ext WHERE stxname = ANY($1) AND stxnamespace = $2::regnamespace ORDER BY 1",
    )
    .bind(made(known, "CREATE STATISTICS ").collect::<Vec<_>>())
    .bind(schema)
    .fetch_all(connection)
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Migration, SubsystemMigrations};

    #[test]
    fn every_table_of_the_migrations_is_known() {
        const OF_A_SUBSYSTEM: SubsystemMigrations = SubsystemMigrations {
            subsystem: "sample",
            migrations: &[Migration {
                version: 9_001,
                name: "9001_sample",
                sqlite: "",
                postgres: "CREATE FUNCTION sample_changed() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN END $$;",
            }],
        };
        let known = Schema::with(&[OF_A_SUBSYSTEM]);
        let names = table_names(&known);
        for name in ["ves_events", "events", "sequence_counters", "change_epochs", "schema_migrations"] {
            assert!(names.contains(&name), "{name}");
        }
        let made = known.migrations().map(|(_, m)| m.postgres.matches("CREATE TABLE").count()).sum::<usize>();
        assert_eq!(names.len(), made + 1);
        assert!(function_names(&known).contains(&"sample_changed"));
    }
}
