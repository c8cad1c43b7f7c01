//! Key bundles and ML-DSA signatures in PostgreSQL.
//!
//! A row that should exist and does not is returned as empty bytes, which the caller reports.

use bowline_types::StreamId;
use bowline_ves::Hash;
use sqlx::{PgConnection, PgExecutor, Result, Row as _};

use super::{ENCRYPTION_KEYS_MAX, KeyRange, SignatureRecord};
use crate::keys::postgres::insert_agent_key;
use crate::postgres::pool::Pool;
use crate::postgres::rows::small;
use crate::{AGENT_RECORDS_MAX, AgentKeyName, AgentKeyRecord};

pub(super) async fn insert_hybrid_key(
    connection: &mut PgConnection,
    key: &AgentKeyRecord,
    ml_dsa: &[u8],
) -> Result<bool> {
    if !insert_agent_key(connection, key).await? {
        return Ok(false);
    }
    let sql = "WITH marked AS (UPDATE agent_keys SET key_algorithm = 5 WHERE tenant_id = $1 AND agent_id = $2 AND key_id = $3)
         INSERT INTO agent_key_bundles (tenant_id, agent_id, key_type, key_id, public_key) VALUES ($1, $2, 1, $3, $4)
         ON CONFLICT (tenant_id, agent_id, key_type, key_id) DO UPDATE SET public_key = excluded.public_key";
    let insert = sqlx::query(sql).bind(key.tenant_id.uuid()).bind(key.agent_id.uuid());
    insert.bind(i64::from(key.key_id)).bind(ml_dsa).execute(connection).await?;
    Ok(true)
}

pub(super) async fn insert_encryption_key(
    connection: &mut PgConnection,
    name: AgentKeyName,
    key: &[u8],
) -> Result<bool> {
    let sql = "INSERT INTO agent_key_bundles (tenant_id, agent_id, key_type, key_id, public_key) SELECT $1, $2, 2, $3, $4
         WHERE (SELECT count(*) < $5 AND count(*) FILTER (WHERE agent_id = $2) < $6
                FROM agent_key_bundles WHERE tenant_id = $1 AND key_type = 2)
         ON CONFLICT DO NOTHING";
    let insert = sqlx::query(sql).bind(name.tenant_id.uuid()).bind(name.agent_id.uuid());
    let insert =
        insert.bind(i64::from(name.key_id)).bind(key).bind(AGENT_RECORDS_MAX).bind(ENCRYPTION_KEYS_MAX);
    Ok(insert.execute(connection).await?.rows_affected() > 0)
}

pub(super) async fn ml_dsa_keys(
    executor: impl PgExecutor<'_>,
    range: KeyRange,
) -> Result<Vec<(u32, Vec<u8>)>> {
    let sql = "SELECT k.key_id, coalesce(b.public_key, '') AS public_key FROM agent_keys k
         LEFT JOIN agent_key_bundles b
             ON b.tenant_id = k.tenant_id AND b.agent_id = k.agent_id AND b.key_type = 1 AND b.key_id = k.key_id
         WHERE k.tenant_id = $1 AND k.agent_id = $2 AND k.key_id BETWEEN $3 AND $4 AND k.key_algorithm = 5";
    keys(executor, sql, range).await
}

pub(super) async fn encryption_keys(pool: &Pool, range: KeyRange) -> Result<Vec<(u32, Vec<u8>)>> {
    let sql = "SELECT key_id, public_key FROM agent_key_bundles
         WHERE tenant_id = $1 AND agent_id = $2 AND key_type = 2 AND key_id BETWEEN $3 AND $4 ORDER BY key_id";
    keys(pool, sql, range).await
}

async fn keys(
    executor: impl PgExecutor<'_>,
    sql: &'static str,
    range: KeyRange,
) -> Result<Vec<(u32, Vec<u8>)>> {
    let select = sqlx::query(sql).bind(range.tenant_id.uuid()).bind(range.agent_id.uuid());
    let rows = select.bind(i64::from(range.first)).bind(i64::from(range.last)).fetch_all(executor).await?;
    rows.iter().map(|row| Ok((small(row, "key_id")?, row.try_get("public_key")?))).collect()
}

pub(super) async fn insert_signatures(
    connection: &mut PgConnection,
    records: &[SignatureRecord],
) -> Result<()> {
    let sql = "INSERT INTO ml_dsa_signatures (tenant_id, store_id, event_signing_hash, signature)
         SELECT * FROM UNNEST($1::uuid[], $2::uuid[], $3::bytea[], $4::bytea[]) ON CONFLICT DO NOTHING";
    sqlx::query(sql)
        .bind(records.iter().map(|record| record.stream.tenant_id.uuid()).collect::<Vec<_>>())
        .bind(records.iter().map(|record| record.stream.store_id.uuid()).collect::<Vec<_>>())
        .bind(records.iter().map(|record| &record.signing_hash.as_bytes()[..]).collect::<Vec<_>>())
        .bind(records.iter().map(|record| record.signature.as_bytes()).collect::<Vec<_>>())
        .execute(connection)
        .await?;
    Ok(())
}

pub(super) async fn has_signatures(pool: &Pool, stream: StreamId) -> Result<bool> {
    let sql = "SELECT EXISTS (SELECT FROM ml_dsa_signatures WHERE tenant_id = $1 AND store_id = $2)";
    sqlx::query_scalar(sql).bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid()).fetch_one(pool).await
}

pub(super) async fn signatures(
    executor: impl PgExecutor<'_>,
    stream: StreamId,
    hashes: &[Hash],
) -> Result<Vec<Vec<u8>>> {
    let sql = "SELECT coalesce((SELECT signature FROM ml_dsa_signatures
                          WHERE tenant_id = $1 AND store_id = $2 AND event_signing_hash = wanted.hash), '')
         FROM UNNEST($3::bytea[]) WITH ORDINALITY AS wanted (hash, ordinal) ORDER BY ordinal";
    let hashes: Vec<&[u8]> = hashes.iter().map(|hash| &hash.as_bytes()[..]).collect();
    let select = sqlx::query_scalar(sql).bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid());
    select.bind(hashes).fetch_all(executor).await
}
