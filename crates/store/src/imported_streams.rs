//! Marks the streams whose next sequence numbers belong to events that an import has not brought yet.
//!
//! Marks are cached with the agents' keys, and a change raises the same epoch. After [`set_behind`] returns, no process
//! writes a client's event that was checked against the previous marks.

use bowline_types::{StoreId, StreamId, TenantId};

use crate::sql::sql;
use crate::{ChangeKind, Engine, StoreError, shared_records};

const PREFIX: &str = "import/behind/";

/// The tenant's stores to which clients must not append.
pub async fn behind(engine: &Engine, tenant_id: TenantId) -> Result<Vec<StoreId>, StoreError> {
    let prefix = format!("{PREFIX}{tenant_id}/");
    let marks = shared_records::list(engine, &prefix).await?;
    marks.iter().map(|(name, _)| name[prefix.len()..].parse().map_err(StoreError::damaged)).collect()
}

/// Sets or removes a stream's mark.
pub async fn set_behind(engine: &Engine, stream: StreamId, is_behind: bool) -> Result<(), StoreError> {
    let name = format!("{PREFIX}{}/{}", stream.tenant_id, stream.store_id);
    if shared_records::get(engine, &name).await?.is_some() == is_behind {
        return Ok(());
    }
    let change = match is_behind {
        true => sql("INSERT INTO shared_records VALUES ($1, '') ON CONFLICT DO NOTHING"),
        false => sql("DELETE FROM shared_records WHERE name = $1"),
    };
    change.bind(name).change_and_raise_epoch(engine, ChangeKind::AGENT_KEYS).await.map(drop)
}

/// Removes all marks.
pub async fn clear(engine: &Engine) -> Result<(), StoreError> {
    let delete = sql("DELETE FROM shared_records WHERE substr(name, 1, length($1)) = $1").bind(PREFIX);
    delete.change_and_raise_epoch(engine, ChangeKind::AGENT_KEYS).await.map(drop)
}
