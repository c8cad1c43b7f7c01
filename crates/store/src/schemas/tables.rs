//! The rows of payload schemas, and the epoch that announces their changes.
//!
//! A status that this binary does not know is a damaged record: reading it as inactive would turn validation off.

use bowline_runtime::async_trait;
use bowline_types::{SchemaId, TenantId, Timestamp};

use crate::sql::{EngineBackedStore, SqlRow, Statement, by_engine, decode, single_row, sql};
use crate::{
    ChangeKind, Engine, InsertSchemaOutcome, SchemaCompatibility, SchemaFilter, SchemaHead, SchemaRecord,
    SchemaStatus, SchemaStore, StoreError, TenantSchemaQuota,
};

const COLUMNS: &str = "id, tenant_id, event_type, version, schema_json, status, compatibility, description, \
     created_at, updated_at, created_by";

#[async_trait]
impl<S: EngineBackedStore> SchemaStore for S {
    async fn insert_schema(
        &self,
        schema: SchemaRecord,
        quota: TenantSchemaQuota,
    ) -> Result<InsertSchemaOutcome, StoreError> {
        let text_bytes = schema.schema_json.len();
        let usage = sql("SELECT count(*) AS schemas, coalesce(sum(octet_length(schema_json)), 0) AS bytes
             FROM event_schemas WHERE tenant_id = $1 AND status <> 'deleted'");
        let usage = usage.bind(schema.tenant_id);
        let insert = sql(format!(
            "INSERT INTO event_schemas ({COLUMNS}) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)
             ON CONFLICT (tenant_id, event_type, version) DO NOTHING"
        ));
        let insert =
            insert.bind(schema.schema_id).bind(schema.tenant_id).bind(schema.event_type).bind(schema.version);
        let insert =
            insert.bind(schema.schema_json).bind(schema.status.as_str()).bind(schema.compatibility.as_str());
        let insert = insert
            .bind(schema.description)
            .bind(schema.created_at)
            .bind(schema.updated_at)
            .bind(schema.created_by);
        let engine = self.database();
        let inserted = engine.transact(move |tx| {
            Box::pin(async move {
                let usage = single_row(usage.query(tx).await?)?;
                if let Some(refused) = quota.rejection(text_bytes, usage.get("schemas")?, usage.get("bytes")?)
                {
                    return Ok(refused);
                }
                if insert.execute(tx).await? == 0 {
                    return Ok(InsertSchemaOutcome::Superseded);
                }
                tx.raise_epoch(ChangeKind::SCHEMAS);
                Ok(InsertSchemaOutcome::Inserted)
            })
        });
        inserted.await
    }

    async fn schema(&self, schema_id: SchemaId) -> Result<Option<SchemaRecord>, StoreError> {
        let select =
            sql(format!("SELECT {COLUMNS} FROM event_schemas WHERE id = $1 AND status <> 'deleted'"));
        select.bind(schema_id).read_one(&self.database()).await?.as_ref().map(record_from_row).transpose()
    }

    async fn schemas(&self, filter: SchemaFilter) -> Result<Vec<SchemaRecord>, StoreError> {
        // The database counts the bytes, so that it returns no more than the page.
        let select = by_engine(|dialect| {
            let order = format!("event_type {}, version", dialect.binary_collation());
            format!(
                "SELECT {COLUMNS} FROM (
                     SELECT *, coalesce(sum(octet_length(schema_json)) OVER (
                         ORDER BY {order} ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS bytes_before
                     FROM (SELECT {COLUMNS} FROM event_schemas
                           WHERE tenant_id = $1 AND ($2 IS NULL OR event_type = $2) AND ($3 IS NULL OR version = $3)
                             AND ($5 IS NULL OR ({order}) > ($5, $6)) AND status <> 'deleted'
                           ORDER BY {order} LIMIT $4) AS page) AS counted
                 WHERE bytes_before <= $7 ORDER BY {order}"
            )
        });
        let (after_type, after_version) = filter.after.unzip();
        let select =
            select.bind(filter.tenant_id).bind(filter.event_type).bind(filter.version).bind(filter.limit);
        let select = select.bind(after_type).bind(after_version).bind(filter.bytes_max);
        decode(&select.read(&self.database()).await?, record_from_row)
    }

    async fn active_schema(
        &self,
        tenant_id: TenantId,
        event_type: &str,
    ) -> Result<Option<SchemaRecord>, StoreError> {
        newest(&self.database(), tenant_id, event_type, "'active'").await
    }

    async fn schema_head(&self, tenant_id: TenantId, event_type: &str) -> Result<SchemaHead, StoreError> {
        let engine = self.database();
        // Read the version number first. If another version is inserted between the two reads, the number is
        // too low and the caller's insert is superseded.
        let last = sql(
            "SELECT coalesce(max(version), 0) AS last FROM event_schemas WHERE tenant_id = $1 AND event_type = $2",
        );
        let last_version =
            single_row(last.bind(tenant_id).bind(event_type).read(&engine).await?)?.get("last")?;
        let current = newest(&engine, tenant_id, event_type, "'active', 'deprecated'").await?;
        Ok(SchemaHead { last_version, current })
    }

    async fn set_schema_status(
        &self,
        schema_id: SchemaId,
        status: SchemaStatus,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let update = sql(
            "UPDATE event_schemas SET status = $3, updated_at = $2 WHERE id = $1 AND status <> 'deleted'",
        );
        update_and_raise_epoch(&self.database(), update.bind(schema_id).bind(now).bind(status.as_str())).await
    }

    async fn delete_schema(&self, schema_id: SchemaId, now: Timestamp) -> Result<bool, StoreError> {
        let update = sql("UPDATE event_schemas SET status = 'deleted', schema_json = 'true', description = NULL, updated_at = $2
             WHERE id = $1 AND status <> 'deleted'");
        update_and_raise_epoch(&self.database(), update.bind(schema_id).bind(now)).await
    }
}

/// Runs an update on one schema, and raises the epoch if a row changed.
async fn update_and_raise_epoch(engine: &Engine, update: Statement) -> Result<bool, StoreError> {
    let changed = engine.transact(move |tx| {
        Box::pin(async move {
            let is_changed = update.execute(tx).await? > 0;
            if is_changed {
                tx.raise_epoch(ChangeKind::SCHEMAS);
            }
            Ok(is_changed)
        })
    });
    changed.await
}

/// Returns the newest version whose status is either unknown or in `statuses`, a comma-separated list of SQL
/// literals.
async fn newest(
    engine: &Engine,
    tenant_id: TenantId,
    event_type: &str,
    statuses: &str,
) -> Result<Option<SchemaRecord>, StoreError> {
    let select = sql(format!(
        "SELECT {COLUMNS} FROM event_schemas WHERE tenant_id = $1 AND event_type = $2
           AND (status IN ({statuses}) OR status NOT IN ('active', 'deprecated', 'archived', 'deleted'))
         ORDER BY version DESC LIMIT 1"
    ));
    select.bind(tenant_id).bind(event_type).read_one(engine).await?.as_ref().map(record_from_row).transpose()
}

fn record_from_row(row: &SqlRow) -> Result<SchemaRecord, StoreError> {
    let status: String = row.get("status")?;
    let compatibility: String = row.get("compatibility")?;
    let schema_id: SchemaId = row.get("id")?;
    Ok(SchemaRecord {
        schema_id,
        tenant_id: row.get("tenant_id")?,
        event_type: row.get("event_type")?,
        version: row.get("version")?,
        schema_json: row.get("schema_json")?,
        status: SchemaStatus::parse(&status)
            .ok_or_else(|| StoreError::damaged_row("event_schemas", schema_id))?,
        compatibility: SchemaCompatibility::parse(&compatibility).unwrap_or(SchemaCompatibility::Full),
        description: row.get("description")?,
        created_at: row.get("created_at")?,
        updated_at: row.get("updated_at")?,
        created_by: row.get("created_by")?,
    })
}
