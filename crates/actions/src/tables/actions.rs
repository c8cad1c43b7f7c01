//! The definitions of named actions.
//!
//! A definition has masks in place of its secrets, which are encrypted in their own column.

use bowline_deliveries::tables::ActionRecord;
use bowline_deliveries::{ApprovalRequiredAction, reseal_action};
use bowline_runtime::RotatingKey;
use bowline_store::sealed_columns::{ReencryptionStatements, SealedColumn};
use bowline_store::sql::{SqlRow, decode, single_row, sql};
use bowline_store::{ChangeKind, Diagnostics, Engine, StoreError};
use bowline_types::TenantId;
use bowline_ves::Hash;
use bowline_workflow::call::Change;
use serde::{Deserialize, Serialize};
use serde_json::json;
use uuid::Uuid;

use super::access::{ActionAccessRecord, GrantedActionAccess};
use crate::definition::NamedActionDefinition;

pub(crate) const CHANGES: ChangeKind = ChangeKind::new("named_actions");
pub(crate) const ACTIONS_MAX: i64 = 2_000;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoredAction {
    pub(crate) tenant_id: TenantId,
    pub(crate) name: String,
    /// The ID of this version. It is random, so that no worker can have cached another definition under it.
    pub(crate) version_id: Uuid,
    pub(crate) hash: Hash,
    pub(crate) definition: NamedActionDefinition,
    /// The latest change. Absent in an action that was stored before changes were signed. In that case,
    /// neither the definition event nor the prepared requests of its calls are recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) change: Option<Change>,
    #[serde(skip)]
    pub(crate) sealed: Option<Vec<u8>>,
}

impl StoredAction {
    pub(crate) fn record(&self) -> ActionRecord {
        ActionRecord {
            action_id: action_id(self.tenant_id, &self.name),
            action_type: self.definition.action_type.clone(),
            priority: 0,
            config: ActionRecord::named_config(&self.definition.config, self.definition.secrets.is_some()),
            sealed: self.sealed.clone(),
        }
    }

    /// Describes this action for the check that keeps other senders away from its destination. Returns `None` unless it
    /// requires approval or belongs to a guarded MCP server.
    pub(crate) fn to_protecting_action(&self) -> Option<ApprovalRequiredAction> {
        if self.definition.approval.is_none() && self.definition.mcp_server.is_none() {
            return None;
        }
        Some(ApprovalRequiredAction {
            tenant_id: self.tenant_id,
            name: self.name.clone(),
            record: Some(self.record()),
        })
    }
}

pub(crate) fn action_id(tenant_id: TenantId, name: &str) -> Uuid {
    Uuid::new_v5(&tenant_id.uuid(), format!("action/{name}").as_bytes())
}

pub(crate) async fn get(
    engine: &Engine,
    tenant_id: TenantId,
    name: &str,
) -> Result<Option<StoredAction>, StoreError> {
    select(engine, "action_id", action_id(tenant_id, name)).await?.pop().transpose()
}

pub(crate) async fn get_by_version(
    engine: &Engine,
    version_id: Uuid,
) -> Result<Option<StoredAction>, StoreError> {
    select(engine, "version_id", version_id).await?.pop().transpose()
}

/// Omits damaged definitions, which are logged, and fail when they are read by name.
pub(crate) async fn list(engine: &Engine, tenant_id: TenantId) -> Result<Vec<StoredAction>, StoreError> {
    let mut actions: Vec<_> =
        select(engine, "tenant_id", tenant_id.uuid()).await?.into_iter().flatten().collect();
    actions.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(actions)
}

/// The actions of an organization that protect their destinations, and the damaged actions, which might also
/// do so.
pub(crate) async fn list_protecting(
    engine: &Engine,
    tenant_id: TenantId,
) -> Result<Vec<ApprovalRequiredAction>, StoreError> {
    let select = sql("SELECT action_id, tenant_id, details, sealed FROM named_actions WHERE tenant_id = $1");
    decode_protecting(&select.bind(tenant_id).read(engine).await?)
}

/// Like [`list_protecting`], but for all organizations. The doctor uses it.
pub(crate) async fn inspect_protecting(
    inspector: &dyn Diagnostics,
) -> Result<Vec<ApprovalRequiredAction>, StoreError> {
    let select = sql("SELECT action_id, tenant_id, details, sealed FROM named_actions");
    decode_protecting(&select.inspect(inspector).await?)
}

fn decode_protecting(rows: &[SqlRow]) -> Result<Vec<ApprovalRequiredAction>, StoreError> {
    let mut actions = Vec::new();
    for row in rows {
        match row.json::<StoredAction>("details") {
            Ok(action) => {
                actions.extend(StoredAction { sealed: row.get("sealed")?, ..action }.to_protecting_action())
            }
            Err(_) => {
                let name = row.get::<Uuid>("action_id")?.to_string();
                actions.push(ApprovalRequiredAction { tenant_id: row.get("tenant_id")?, name, record: None });
            }
        }
    }
    Ok(actions)
}

/// The number of an organization's actions.
pub(crate) async fn count_for_tenant(engine: &Engine, tenant_id: TenantId) -> Result<u64, StoreError> {
    let count = sql("SELECT count(*) AS actions FROM named_actions WHERE tenant_id = $1").bind(tenant_id);
    single_row(count.read(engine).await?)?.get("actions")
}

/// The versions of all organizations' actions.
pub(crate) async fn versions(engine: &Engine) -> Result<Vec<Uuid>, StoreError> {
    decode(&sql("SELECT version_id FROM named_actions").read(engine).await?, |row| row.get("version_id"))
}

/// Whether the database has an action or a call.
pub(crate) async fn has_actions_or_calls(engine: &Engine) -> Result<bool, StoreError> {
    let select =
        sql("SELECT 1 WHERE EXISTS (SELECT 1 FROM named_actions) OR EXISTS (SELECT 1 FROM action_calls)");
    Ok(select.read_one(engine).await?.is_some())
}

/// Stores an action. Returns false if the organization already has [`ACTIONS_MAX`] other actions.
pub(crate) async fn put(engine: &Engine, action: &StoredAction) -> Result<bool, StoreError> {
    let access =
        GrantedActionAccess::Defined { hash: action.hash, callers: action.definition.callers.clone() };
    put_with_access(engine, action, ActionAccessRecord::new(action.tenant_id, &action.name, access)).await
}

pub(crate) async fn put_with_access(
    engine: &Engine,
    action: &StoredAction,
    record: ActionAccessRecord,
) -> Result<bool, StoreError> {
    const SQL: &str = "INSERT INTO named_actions SELECT $1, $2, $3, $4, $5
        WHERE (SELECT count(*) FROM named_actions WHERE tenant_id = $2 AND action_id <> $1) < $6
        ON CONFLICT (action_id) DO UPDATE SET version_id = $3, details = $4, sealed = $5";
    let upsert = sql(SQL)
        .bind(action_id(action.tenant_id, &action.name))
        .bind(action.tenant_id)
        .bind(action.version_id);
    record
        .save_with(
            engine,
            upsert.bind(json!(action).to_string()).bind(action.sealed.clone()).bind(ACTIONS_MAX),
        )
        .await
}

pub(crate) async fn delete(engine: &Engine, tenant_id: TenantId, name: &str) -> Result<bool, StoreError> {
    delete_with_access(engine, ActionAccessRecord::new(tenant_id, name, GrantedActionAccess::Deleted)).await
}

pub(crate) async fn delete_with_access(
    engine: &Engine,
    record: ActionAccessRecord,
) -> Result<bool, StoreError> {
    let delete =
        sql("DELETE FROM named_actions WHERE action_id = $1").bind(action_id(record.tenant_id, &record.name));
    record.save_with(engine, delete).await
}

pub(crate) fn sealed_secrets(key: RotatingKey) -> SealedColumn {
    SealedColumn {
        table: "named_actions",
        sqlite: ReencryptionStatements {
            page: "SELECT action_id, action_id, tenant_id, sealed FROM named_actions
                 WHERE (action_id, action_id) > (?1, ?2) AND sealed IS NOT NULL ORDER BY 1 LIMIT 200",
            replace: "UPDATE named_actions SET sealed = ?4 WHERE action_id = ?1 AND action_id = ?2 AND sealed = ?3",
        },
        postgres: ReencryptionStatements {
            page: "SELECT action_id, uuid_send(action_id), tenant_id, sealed FROM named_actions
                 WHERE (action_id, uuid_send(action_id)) > ($1, $2) AND sealed IS NOT NULL ORDER BY 1 LIMIT 200",
            replace: "UPDATE named_actions SET sealed = $4 WHERE action_id = $1 AND uuid_send(action_id) = $2 AND sealed = $3",
        },
        key,
        reseal: |key, row| reseal_action(key, TenantId::new(row.tenant), row.owner, &row.value),
    }
}

async fn select(
    engine: &Engine,
    column: &str,
    id: Uuid,
) -> Result<Vec<Result<StoredAction, StoreError>>, StoreError> {
    let rows = sql(format!("SELECT action_id, details, sealed FROM named_actions WHERE {column} = $1"))
        .bind(id)
        .read(engine)
        .await?;
    decode(&rows, |row| {
        let action_id: Uuid = row.get("action_id")?;
        let sealed = row.get("sealed")?;
        Ok(match row.json("details") {
            Ok(action) => Ok(StoredAction { sealed, ..action }),
            Err(_) => Err(StoreError::damaged_row("named_actions", action_id)),
        })
    })
}

/// The number of actions, for the doctor.
pub(crate) async fn count(inspector: &dyn Diagnostics) -> Result<u64, StoreError> {
    single_row(sql("SELECT count(*) AS actions FROM named_actions").inspect(inspector).await?)?.get("actions")
}
