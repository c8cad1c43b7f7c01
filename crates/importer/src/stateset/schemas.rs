//! Imports StateSet's payload schemas, preserving their IDs, version numbers and statuses.
//!
//! Versions are copied without a compatibility check, because StateSet has already applied one. A schema that
//! Bowline cannot compile is reported as a problem, because events of its type would otherwise be validated
//! against an older version or not at all.

use bowline_schemas::{NewSchema, SchemaRegistrationError, SchemaRegistry};
use bowline_store::{
    InsertSchemaOutcome, SchemaCompatibility, SchemaRecord, SchemaStatus, StoreError, TenantSchemaQuota,
};
use bowline_types::{SchemaId, TenantId, Timestamp};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::StateSetDatabase;
use crate::known_schema::SourceInstallation;
use crate::source::SourceJsonRow;
use crate::{ImportError, ImportRun};

pub(super) const TABLE: &str = "event_schemas";
pub(super) const COLUMNS: &[&str] = &[
    "id",
    "tenant_id",
    "event_type",
    "version",
    "schema_json",
    "status",
    "compatibility",
    "description",
    "created_at",
    "updated_at",
    "created_by",
];
const KEY: &[&str] = &["tenant_id", "event_type", "version"];
const REMOVED: &str = "removed";

#[derive(Deserialize)]
struct SchemaRow<'r> {
    id: SchemaId,
    tenant_id: TenantId,
    event_type: String,
    version: u32,
    #[serde(borrow)]
    schema_json: &'r RawValue,
    status: String,
    compatibility: String,
    description: Option<String>,
    created_at: Timestamp,
    updated_at: Timestamp,
    created_by: Option<String>,
}

#[derive(Deserialize)]
struct SchemaName {
    id: String,
}

pub(super) async fn run(
    import: &mut ImportRun<'_>,
    database: &mut StateSetDatabase,
    installation: &SourceInstallation,
) -> Result<(), ImportError> {
    // StateSet creates this table at first startup rather than in a migration, so it may be missing.
    if !database.source.has_table(TABLE) {
        return Ok(());
    }
    let rows =
        database.source.rows("SELECT * FROM event_schemas ORDER BY tenant_id, event_type, version").await?;
    import.progress.begin("schemas", rows.len() as u64);
    let prefix = format!("{}/schema/", installation.id);
    // Each mark holds the schema's status in the source as of the previous run.
    let mut unseen = import.marks(&prefix).await?;
    for row in rows {
        import.progress.advance(1);
        let previous = row.parse::<SchemaName>().ok().and_then(|name| unseen.remove(&name.id));
        let schema = match read(&row) {
            Ok(schema) => schema,
            Err(cause) => {
                import.report.add_problem(TABLE, row.key_description(KEY), cause);
                continue;
            }
        };
        let status = schema.status.as_str();
        let mark = format!("{prefix}{}", schema.schema_id);
        let has_changed = previous.as_deref() != Some(status);
        if has_changed {
            import.record_origin(schema.tenant_id, &database.origin).await?;
            if let Err(cause) = put(import, schema).await? {
                import.report.add_problem(TABLE, row.key_description(KEY), cause);
                continue;
            }
            import.set_mark(&mark, status).await?;
        }
        import.report.count("schemas", has_changed);
    }
    for (id, _) in unseen.iter().filter(|(_, status)| *status != REMOVED) {
        import
            .line
            .store
            .delete_schema(id.parse().map_err(StoreError::damaged)?, import.line.clock.now())
            .await?;
        import.set_mark(&format!("{prefix}{id}"), REMOVED).await?;
        import.report.add_difference(format!("Schema {id} is deleted, because the source has deleted it."));
    }
    Ok(())
}

fn read(row: &SourceJsonRow) -> Result<SchemaRecord, String> {
    let schema: SchemaRow<'_> = row.parse()?;
    let status =
        SchemaStatus::parse(&schema.status).ok_or_else(|| format!("unknown status `{}`", schema.status))?;
    let compatibility = SchemaCompatibility::parse(&schema.compatibility)
        .ok_or_else(|| format!("unknown compatibility `{}`", schema.compatibility))?;
    Ok(SchemaRecord {
        schema_id: schema.id,
        tenant_id: schema.tenant_id,
        event_type: schema.event_type,
        version: schema.version,
        schema_json: schema.schema_json.get().to_owned(),
        status,
        compatibility,
        description: schema.description,
        created_at: schema.created_at,
        updated_at: schema.updated_at,
        created_by: schema.created_by,
    })
}

/// Stores a schema or updates its status. The inner error explains why the schema cannot be imported.
async fn put(import: &ImportRun<'_>, schema: SchemaRecord) -> Result<Result<(), String>, ImportError> {
    let store = &import.line.store;
    if store.set_schema_status(schema.schema_id, schema.status, schema.updated_at).await? {
        return Ok(Ok(()));
    }
    let config = &import.config.schemas;
    let registry = SchemaRegistry::new(config.clone(), store.clone(), import.line.clock.clone());
    let new = NewSchema {
        tenant_id: schema.tenant_id,
        event_type: schema.event_type.clone(),
        schema_json: schema.schema_json.clone(),
        compatibility: Some(SchemaCompatibility::None),
        description: None,
        created_by: None,
    };
    match registry.check_registration(&new).await {
        Ok(_) => {}
        Err(SchemaRegistrationError::Store(error)) => return Err(error.into()),
        Err(error) => return Ok(Err(error.to_string())),
    }
    let quota = TenantSchemaQuota {
        schemas_max: config.schemas_per_tenant_max as u64,
        bytes_max: config.tenant_bytes_max,
    };
    Ok(match store.insert_schema(schema, quota).await? {
        InsertSchemaOutcome::Inserted => Ok(()),
        InsertSchemaOutcome::Superseded => {
            Err("Bowline has used this version number for another schema".to_owned())
        }
        InsertSchemaOutcome::TooMany => {
            Err("the tenant has reached `schemas.schemas_per_tenant_max`".to_owned())
        }
        InsertSchemaOutcome::TooLarge => Err("the tenant has reached `schemas.tenant_bytes_max`".to_owned()),
    })
}
