//! Small JSON documents of an organization, by kind and name.

use bowline_store::{Engine, StoreError};
use bowline_types::TenantId;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::access::{Access, AccessRecord};
use super::{Bind, decode, read, write};

pub(crate) const SETTINGS: &str = "action_settings";
pub(crate) const APPLIED_FILE: &str = "applied_file";

/// Per organization and kind.
pub(crate) const DOCUMENTS_MAX: i64 = 200;

pub(crate) async fn list<T: DeserializeOwned>(
    engine: &Engine,
    tenant_id: TenantId,
    kind: &str,
) -> Result<Vec<T>, StoreError> {
    let sql = "SELECT details FROM organization_documents WHERE tenant_id = $1 AND kind = $2 ORDER BY name";
    read(engine, sql, vec![Bind::Id(tenant_id.uuid()), Bind::Text(kind.to_owned())])
        .await?
        .iter()
        .map(decode)
        .collect()
}

/// Writes or deletes a document. Returns false if there are [`DOCUMENTS_MAX`] others.
pub(crate) async fn set(
    engine: &Engine,
    tenant_id: TenantId,
    (kind, name): (&str, &str),
    document: Option<Value>,
) -> Result<bool, StoreError> {
    let mut binds =
        vec![Bind::Id(tenant_id.uuid()), Bind::Text(kind.to_owned()), Bind::Text(name.to_owned())];
    let sql = match &document {
        None => "DELETE FROM organization_documents WHERE tenant_id = $1 AND kind = $2 AND name = $3",
        Some(document) => {
            binds.extend([Bind::Text(document.to_string()), Bind::Number(DOCUMENTS_MAX)]);
            "INSERT INTO organization_documents SELECT $1, $2, $3, $4
             WHERE (SELECT count(*) FROM organization_documents WHERE tenant_id = $1 AND kind = $2 AND name <> $3) < $5
             ON CONFLICT (tenant_id, kind, name) DO UPDATE SET details = $4 RETURNING ''"
        }
    };
    if let (SETTINGS, Some(settings)) = (kind, &document) {
        let access = Access::InlineContractCalls(settings["inline_contract_calls"] == true);
        return AccessRecord::new(tenant_id, name, access).save_with(engine, sql, binds).await;
    }
    Ok(engine.transact(move |tx| Box::pin(write(tx, sql, binds))).await? || document.is_none())
}
