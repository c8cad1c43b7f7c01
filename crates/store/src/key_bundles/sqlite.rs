//! Key bundles and ML-DSA signatures in SQLite.
//!
//! A row that should exist and does not is returned as empty bytes, which the caller reports.

use bowline_types::StreamId;
use bowline_ves::Hash;
use rusqlite::{Connection, OptionalExtension as _, Result};

use super::{ENCRYPTION_KEYS_MAX, KeyRange, SignatureRecord};
use crate::keys::sqlite::register_agent_key;
use crate::sqlite::pool::Failure;
use crate::{AGENT_RECORDS_MAX, AgentKeyName, AgentKeyRecord, RegisterKey};

pub(super) fn insert_hybrid_key(
    connection: &mut Connection,
    key: &AgentKeyRecord,
    ml_dsa: &[u8],
) -> Result<bool, Failure> {
    if register_agent_key(connection, key)? != RegisterKey::Created {
        return Ok(false);
    }
    let (tenant, agent) = (key.tenant_id.as_bytes(), key.agent_id.as_bytes());
    let mark =
        "UPDATE agent_keys SET key_algorithm = 5 WHERE tenant_id = ?1 AND agent_id = ?2 AND key_id = ?3";
    connection.execute(mark, (tenant, agent, key.key_id))?;
    let insert =
        "INSERT OR REPLACE INTO agent_key_bundles (tenant_id, agent_id, key_type, key_id, public_key)
         VALUES (?1, ?2, 1, ?3, ?4)";
    connection.execute(insert, (tenant, agent, key.key_id, ml_dsa))?;
    Ok(true)
}

pub(super) fn insert_encryption_key(connection: &Connection, name: AgentKeyName, key: &[u8]) -> Result<bool> {
    let sql = "INSERT INTO agent_key_bundles (tenant_id, agent_id, key_type, key_id, public_key) SELECT ?1, ?2, 2, ?3, ?4
         WHERE (SELECT count(*) < ?5 AND count(*) FILTER (WHERE agent_id = ?2) < ?6
                FROM agent_key_bundles WHERE tenant_id = ?1 AND key_type = 2)
         ON CONFLICT DO NOTHING";
    let (tenant, agent) = (name.tenant_id.as_bytes(), name.agent_id.as_bytes());
    Ok(connection.execute(sql, (tenant, agent, name.key_id, key, AGENT_RECORDS_MAX, ENCRYPTION_KEYS_MAX))?
        > 0)
}

pub(super) fn ml_dsa_keys(connection: &Connection, range: KeyRange) -> Result<Vec<(u32, Vec<u8>)>> {
    let sql = "SELECT k.key_id, coalesce(b.public_key, x'') FROM agent_keys k
         LEFT JOIN agent_key_bundles b
             ON b.tenant_id = k.tenant_id AND b.agent_id = k.agent_id AND b.key_type = 1 AND b.key_id = k.key_id
         WHERE k.tenant_id = ?1 AND k.agent_id = ?2 AND k.key_id BETWEEN ?3 AND ?4 AND k.key_algorithm = 5";
    keys(connection, sql, range)
}

pub(super) fn encryption_keys(connection: &Connection, range: KeyRange) -> Result<Vec<(u32, Vec<u8>)>> {
    let sql = "SELECT key_id, public_key FROM agent_key_bundles
         WHERE tenant_id = ?1 AND agent_id = ?2 AND key_type = 2 AND key_id BETWEEN ?3 AND ?4 ORDER BY key_id";
    keys(connection, sql, range)
}

fn keys(connection: &Connection, sql: &str, range: KeyRange) -> Result<Vec<(u32, Vec<u8>)>> {
    let values = (range.tenant_id.as_bytes(), range.agent_id.as_bytes(), range.first, range.last);
    connection.prepare_cached(sql)?.query_map(values, |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
}

pub(super) fn insert_signatures(connection: &Connection, records: &[SignatureRecord]) -> Result<()> {
    let mut insert = connection.prepare_cached(
        "INSERT INTO ml_dsa_signatures (tenant_id, store_id, event_signing_hash, signature)
         VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO NOTHING",
    )?;
    for SignatureRecord { stream, signing_hash, signature } in records {
        let (tenant, store) = (stream.tenant_id.as_bytes(), stream.store_id.as_bytes());
        insert.execute((tenant, store, signing_hash.as_bytes(), signature.as_bytes()))?;
    }
    Ok(())
}

pub(super) fn has_signatures(connection: &Connection, stream: StreamId) -> Result<bool> {
    let sql = "SELECT 1 FROM ml_dsa_signatures WHERE tenant_id = ?1 AND store_id = ?2 LIMIT 1";
    connection.prepare_cached(sql)?.exists((stream.tenant_id.as_bytes(), stream.store_id.as_bytes()))
}

pub(super) fn signatures(connection: &Connection, stream: StreamId, hashes: &[Hash]) -> Result<Vec<Vec<u8>>> {
    let mut select = connection.prepare_cached(
        "SELECT signature FROM ml_dsa_signatures WHERE tenant_id = ?1 AND store_id = ?2 AND event_signing_hash = ?3",
    )?;
    let find = |hash: &Hash| {
        let key = (stream.tenant_id.as_bytes(), stream.store_id.as_bytes(), hash.as_bytes());
        select.query_row(key, |row| row.get(0)).optional().map(Option::unwrap_or_default)
    };
    hashes.iter().map(find).collect()
}
