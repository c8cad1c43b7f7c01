//! The census's table in PostgreSQL.

use bowline_store::tables::postgres::{Pool, signed, unsigned};
use bowline_types::StreamId;
use sqlx::{PgConnection, Row};

use super::{Totals, TypeCount};
use crate::FOLLOWER;

pub(super) async fn add(
    connection: &mut PgConnection,
    stream: StreamId,
    counts: &[TypeCount],
) -> sqlx::Result<()> {
    let column = |value: fn(&TypeCount) -> u64| counts.iter().map(|count| signed(value(count))).collect();
    let types: Vec<&str> = counts.iter().map(|count| count.event_type.as_str()).collect();
    let (events, first, last): (Vec<i64>, Vec<i64>, Vec<i64>) =
        (column(|count| count.events), column(|count| count.first), column(|count| count.last));
    let insert = sqlx::query(
        "INSERT INTO census AS c (tenant_id, store_id, event_type, events, first_sequence, last_sequence)
         SELECT $1, $2, * FROM unnest($3::text[], $4::bigint[], $5::bigint[], $6::bigint[])
         ON CONFLICT (tenant_id, store_id, event_type) DO UPDATE
         SET events = c.events + excluded.events, last_sequence = excluded.last_sequence",
    );
    let bound = insert.bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid());
    bound.bind(types).bind(events).bind(first).bind(last).execute(connection).await.map(drop)
}

pub(super) async fn clear(connection: &mut PgConnection) -> sqlx::Result<()> {
    sqlx::query("DELETE FROM census").execute(connection).await.map(drop)
}

pub(super) async fn page(
    pool: &Pool,
    stream: StreamId,
    after: &str,
    limit: usize,
) -> sqlx::Result<Vec<TypeCount>> {
    let select = sqlx::query(
        "SELECT event_type, events, first_sequence, last_sequence FROM census
         WHERE tenant_id = $1 AND store_id = $2 AND event_type > $3 ORDER BY event_type LIMIT $4",
    );
    let bound = select.bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid());
    let rows = bound.bind(after).bind(signed(limit as u64)).fetch_all(pool).await?;
    let counts = rows.iter().map(|row| {
        Ok(TypeCount {
            event_type: row.try_get("event_type")?,
            events: unsigned(row, "events")?,
            first: unsigned(row, "first_sequence")?,
            last: unsigned(row, "last_sequence")?,
        })
    });
    counts.collect()
}

pub(super) async fn totals(connection: &mut PgConnection) -> sqlx::Result<Totals> {
    let select = sqlx::query(
        "SELECT (SELECT coalesce(sum(events), 0)::bigint FROM census) AS counted,
         (SELECT coalesce(sum(sequence_number), 0)::bigint FROM follower_cursors WHERE follower = $1) AS projected",
    );
    let row = select.bind(FOLLOWER).fetch_one(connection).await?;
    Ok(Totals { counted: unsigned(&row, "counted")?, projected: unsigned(&row, "projected")? })
}
