//! Reads and advances cursors outside a follower's transaction.

use bowline_runtime::async_trait;
use bowline_types::StreamId;
use uuid::Uuid;

use crate::sql::{EngineBackedStore, SqlRow, Statement, by_engine, decode, dialects};
use crate::{CursorLag, CursorRecord, CursorStore, StoreError};

pub(super) fn select(follower: &str, stream: StreamId) -> Statement {
    by_engine(|dialect| {
        format!(
            "SELECT sequence_number FROM follower_cursors WHERE follower = $3 AND {}",
            dialect.stream_condition()
        )
    })
    .bind_stream(stream)
    .bind(follower)
}

/// Reads the cursor's position from the rows of [`select`], or 0 if there is no cursor.
pub(super) fn position(rows: &[SqlRow]) -> Result<u64, StoreError> {
    rows.first().map_or(Ok(0), |row| row.get("sequence_number"))
}

#[async_trait]
impl<S: EngineBackedStore> CursorStore for S {
    async fn cursor(&self, follower: &str, stream: StreamId) -> Result<u64, StoreError> {
        position(&select(follower, stream).read(&self.database()).await?)
    }

    async fn advance_cursor(&self, cursor: CursorRecord) -> Result<(), StoreError> {
        let upsert = dialects(
            "INSERT INTO follower_cursors SELECT $3, stream_no, $4 FROM streams WHERE tenant_id = $1 AND store_id = $2
             ON CONFLICT (follower, stream_no) DO UPDATE SET sequence_number = max(sequence_number, $4)",
            "INSERT INTO follower_cursors AS c SELECT $3, tenant_id, store_id, $4 FROM sequence_counters
             WHERE tenant_id = $1 AND store_id = $2 AND current_sequence > 0
             ON CONFLICT (follower, tenant_id, store_id) DO UPDATE SET sequence_number = greatest(c.sequence_number, $4)",
        );
        let upsert = upsert.bind_stream(cursor.stream).bind(cursor.follower).bind(cursor.sequence_number);
        upsert.autocommit(&self.database()).await.map(drop)
    }

    async fn lagging_streams(
        &self,
        follower: &str,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<CursorLag>, StoreError> {
        let (compare, [tenant, store]) = match after {
            Some(stream) => (">", [stream.tenant_id.uuid(), stream.store_id.uuid()]),
            None => (">=", [Uuid::nil(); 2]),
        };
        let select = by_engine(|dialect| {
            let joins = dialect.pick(
                "JOIN streams USING (stream_no) LEFT JOIN follower_cursors f ON f.follower = $1 AND f.stream_no = c.stream_no",
                // Without statistics, a plain join may compare each stream with every cursor.
                "LEFT JOIN LATERAL (SELECT sequence_number FROM follower_cursors
                     WHERE follower = $1 AND tenant_id = c.tenant_id AND store_id = c.store_id LIMIT 1) f ON true",
            );
            format!(
                "SELECT tenant_id, store_id, coalesce(f.sequence_number, 0) AS cursor, c.current_sequence AS head
                 FROM sequence_counters c {joins}
                 WHERE c.current_sequence > coalesce(f.sequence_number, 0) AND (tenant_id, store_id) {compare} ($2, $3)
                 ORDER BY tenant_id, store_id LIMIT $4"
            )
        });
        let rows = select.bind(follower).bind(tenant).bind(store).bind(limit).read(&self.database()).await?;
        decode(&rows, |row| {
            Ok(CursorLag { stream: row.stream()?, cursor: row.get("cursor")?, head: row.get("head")? })
        })
    }
}
