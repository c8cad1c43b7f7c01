//! Organization-wide archival policies. Each applies to those streams of its tenant that have no policy of
//! their own.

use bowline_types::TenantId;

use super::ArchivalPolicy;
use crate::sql::sql;
use crate::{Engine, StoreError, shared_records};

const PREFIX: &str = "archive/policy/";

/// Lists every organization that has an intact policy. A damaged policy is logged and skipped here, and
/// [`organization_policy`] fails for its organization.
pub async fn organization_policies(engine: &Engine) -> Result<Vec<(TenantId, ArchivalPolicy)>, StoreError> {
    let records = shared_records::list(engine, PREFIX).await?;
    Ok(records.iter().filter_map(|(name, value)| parse(name, value).ok()).collect())
}

/// Returns an organization's policy, or the default policy if it has none.
pub async fn organization_policy(engine: &Engine, tenant_id: TenantId) -> Result<ArchivalPolicy, StoreError> {
    let name = format!("{PREFIX}{tenant_id}");
    let Some(value) = shared_records::get(engine, &name).await? else { return Ok(ArchivalPolicy::default()) };
    parse(&name, &value).map(|(_, policy)| policy)
}

/// Replaces an organization's policy. Setting the default policy deletes the stored one.
pub async fn set_organization_policy(
    engine: &Engine,
    tenant_id: TenantId,
    policy: ArchivalPolicy,
) -> Result<(), StoreError> {
    let name = format!("{PREFIX}{tenant_id}");
    if policy == ArchivalPolicy::default() {
        return sql("DELETE FROM shared_records WHERE name = $1").bind(name).write(engine).await.map(drop);
    }
    let upsert =
        sql("INSERT INTO shared_records VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = $2");
    upsert.bind(name).bind(serde_json::json!(policy).to_string()).write(engine).await.map(drop)
}

fn parse(name: &str, value: &str) -> Result<(TenantId, ArchivalPolicy), StoreError> {
    let tenant_id = name.trim_start_matches(PREFIX).parse::<TenantId>().ok();
    let policy = serde_json::from_str::<ArchivalPolicy>(value).ok();
    tenant_id.zip(policy).ok_or_else(|| StoreError::damaged_row("shared_records", name))
}
