//! Agent cursors: the last event of a stream that a client has acknowledged.
//!
//! A cursor never moves back. Unlike a follower's cursor it is only a bookmark: its lag raises no alert and holds back no pruning.

use bowline_types::{AgentId, StreamId, Timestamp};

use crate::{AGENT_RECORDS_MAX, Engine, StoreError, reading, writing};

/// An agent's position in one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgentCursor {
    /// The highest acknowledged sequence number.
    pub sequence_number: u64,
    /// The time of the latest acknowledgement.
    pub updated_at: Timestamp,
}

/// The cursor; `None` before the first acknowledgement.
pub async fn get(
    engine: &Engine,
    stream: StreamId,
    agent_id: AgentId,
) -> Result<Option<AgentCursor>, StoreError> {
    reading!(engine, get(stream, agent_id))
}

/// Moves the cursor forward and returns it as stored; `None` if the tenant has [`AGENT_RECORDS_MAX`] others.
pub async fn advance(
    engine: &Engine,
    stream: StreamId,
    agent_id: AgentId,
    to: AgentCursor,
) -> Result<Option<AgentCursor>, StoreError> {
    writing!(engine, advance(stream, agent_id, to))
}

mod sqlite {
    use rusqlite::{Connection, OptionalExtension as _, Result, Row};

    use super::{AGENT_RECORDS_MAX, AgentCursor, AgentId, StreamId};
    use crate::sqlite::rows::{moment, signed, unsigned};

    pub(super) fn get(
        connection: &Connection,
        stream: StreamId,
        agent: AgentId,
    ) -> Result<Option<AgentCursor>> {
        let sql = "SELECT sequence_number, updated_at FROM agent_cursors WHERE tenant_id = ?1 AND store_id = ?2 AND agent_id = ?3";
        let key = (stream.tenant_id.as_bytes(), stream.store_id.as_bytes(), agent.as_bytes());
        connection.prepare_cached(sql)?.query_row(key, cursor).optional()
    }

    pub(super) fn advance(
        connection: &Connection,
        stream: StreamId,
        agent: AgentId,
        to: AgentCursor,
    ) -> Result<Option<AgentCursor>> {
        let sql = "INSERT INTO agent_cursors (tenant_id, store_id, agent_id, sequence_number, updated_at)
             SELECT ?1, ?2, ?3, ?4, ?5
             WHERE EXISTS (SELECT 1 FROM agent_cursors WHERE tenant_id = ?1 AND store_id = ?2 AND agent_id = ?3)
                 OR (SELECT count(*) FROM agent_cursors WHERE tenant_id = ?1) < ?6
             ON CONFLICT (tenant_id, store_id, agent_id) DO UPDATE
             SET sequence_number = max(sequence_number, excluded.sequence_number), updated_at = excluded.updated_at
             RETURNING sequence_number, updated_at";
        let (tenant, store) = (stream.tenant_id.as_bytes(), stream.store_id.as_bytes());
        let (number, time) = (signed(to.sequence_number), to.updated_at.micros());
        let values = (tenant, store, agent.as_bytes(), number, time, AGENT_RECORDS_MAX);
        connection.prepare_cached(sql)?.query_row(values, cursor).optional()
    }

    fn cursor(row: &Row<'_>) -> Result<AgentCursor> {
        Ok(AgentCursor { sequence_number: unsigned(row, 0)?, updated_at: moment(row, 1)? })
    }
}

mod postgres {
    use sqlx::postgres::PgRow;
    use sqlx::{PgConnection, Result};

    use super::{AGENT_RECORDS_MAX, AgentCursor, AgentId, StreamId};
    use crate::postgres::pool::Pool;
    use crate::postgres::rows::{moment, signed, unsigned};

    pub(super) async fn get(pool: &Pool, stream: StreamId, agent: AgentId) -> Result<Option<AgentCursor>> {
        let sql = "SELECT sequence_number, updated_at FROM agent_cursors WHERE tenant_id = $1 AND store_id = $2 AND agent_id = $3";
        let select = sqlx::query(sql).bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid());
        select.bind(agent.uuid()).fetch_optional(pool).await?.as_ref().map(cursor).transpose()
    }

    pub(super) async fn advance(
        connection: &mut PgConnection,
        stream: StreamId,
        agent: AgentId,
        to: AgentCursor,
    ) -> Result<Option<AgentCursor>> {
        let sql = "INSERT INTO agent_cursors AS c (tenant_id, store_id, agent_id, sequence_number, updated_at)
             SELECT $1, $2, $3, $4, $5
             WHERE EXISTS (SELECT FROM agent_cursors WHERE tenant_id = $1 AND store_id = $2 AND agent_id = $3)
                 OR (SELECT count(*) FROM agent_cursors WHERE tenant_id = $1) < $6
             ON CONFLICT (tenant_id, store_id, agent_id) DO UPDATE
             SET sequence_number = greatest(c.sequence_number, excluded.sequence_number), updated_at = excluded.updated_at
             RETURNING sequence_number, updated_at";
        let upsert =
            sqlx::query(sql).bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid()).bind(agent.uuid());
        let upsert = upsert.bind(signed(to.sequence_number)).bind(to.updated_at.to_chrono());
        upsert.bind(AGENT_RECORDS_MAX).fetch_optional(connection).await?.as_ref().map(cursor).transpose()
    }

    fn cursor(row: &PgRow) -> Result<AgentCursor> {
        Ok(AgentCursor {
            sequence_number: unsigned(row, "sequence_number")?,
            updated_at: moment(row, "updated_at")?,
        })
    }
}
