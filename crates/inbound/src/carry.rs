//! Preserves the deletion of a source, and its latest secret, across a restore.

use bowline_runtime::async_trait;
use bowline_store::continuity::{CarryOverTable, ContinuityEntry, LastingChange};
use bowline_store::{Engine, StoreError, lasting_changes};
use bowline_subsystem::CarryOverHandler;
use bowline_types::{StoreId, StreamId};

use crate::source::InboundSourceRecord;
use crate::tables;

/// The queries read the value from the source's own row, which a rotation of the secrets key re-encrypts.
pub(crate) const SOURCES: CarryOverTable = CarryOverTable {
    sqlite: "SELECT json_array(hex(c.tenant_id), c.name, c.version,
             json(CASE WHEN s.name IS NOT NULL THEN json_array(hex(s.store_id), s.format, hex(s.sealed_key)) END))
         FROM lasting_changes c LEFT JOIN inbound_sources s USING (tenant_id, name) WHERE c.kind = 'inbound_source'",
    postgres: "SELECT json_build_array(c.tenant_id, c.name, c.version,
             CASE WHEN s.name IS NOT NULL THEN json_build_array(s.store_id, s.format, encode(s.sealed_key, 'hex')) END)::text
         FROM lasting_changes c LEFT JOIN inbound_sources s USING (tenant_id, name) WHERE c.kind = 'inbound_source'",
    ..lasting_changes!("inbound_source")
};

#[derive(Debug)]
pub(crate) struct SourceCarryOver(pub(crate) Engine);

#[async_trait]
impl CarryOverHandler for SourceCarryOver {
    fn tables(&self) -> &'static [CarryOverTable] {
        &[SOURCES]
    }

    async fn apply(&self, _: &str, entry: &ContinuityEntry) -> Result<(), StoreError> {
        let engine = &self.0;
        let Some(change) = LastingChange::if_lost(engine, SOURCES, entry).await? else { return Ok(()) };
        let later: Option<(StoreId, String, String)> = change.value()?;
        let change = change.without_value();
        let Some((store_id, format, sealed_key)) = later else {
            return tables::delete_as(engine, change).await.map(drop);
        };
        let source = InboundSourceRecord {
            stream: StreamId::new(change.tenant_id, store_id),
            name: change.name.clone(),
            format,
            sealed_key: hex::decode(sealed_key).map_err(StoreError::damaged)?,
        };
        tables::put_as(engine, source, change).await.map(drop)
    }
}
