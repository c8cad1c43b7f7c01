//! Records who wrote each trigger and endpoint, which decides whether it may reach a protected destination.
//!
//! The row is written in the trigger's own transaction. An administrator's row covers one revision, so a change by a release
//! that records no author does not pass as that administrator's.

use bowline_deliveries::tables::ActionRecord;
use bowline_deliveries::{ActionAuthor, JobOwnerAuthorRevision};
use bowline_store::sql::{SqlRow, Statement, decode, sql};
use bowline_store::{Diagnostics, Engine, StoreError};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use crate::endpoint_ref::{ENDPOINT, endpoint_of};

/// Parameters: the trigger, its new revision and whether an administrator wrote it.
pub(super) const SET_AUTHOR: &str = "INSERT INTO trigger_authors VALUES ($1, $2, $3)
    ON CONFLICT (trigger_id) DO UPDATE SET revision = excluded.revision, by_admin = excluded.by_admin";

/// Parameters: the new revision, the trigger and its previous revision.
pub(super) const KEEP_AUTHOR: &str =
    "UPDATE trigger_authors SET revision = $1 WHERE trigger_id = $2 AND revision = $3";

/// To whom a write of a trigger is attributed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TriggerWriteAttribution {
    /// An administrator.
    Administrator,
    /// A credential without the `admin` permission.
    Writer,
    /// The author of the previous revision.
    Unchanged,
}

/// The API key that wrote a trigger's actions, or adopted them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TriggerAuthorKey {
    /// The beginning of the key's hash, in hex.
    pub prefix: String,
    /// When it wrote them.
    pub written_at: Timestamp,
    /// Whether the last key of its owner has been revoked since.
    pub is_revoked: bool,
}

impl TriggerAuthorKey {
    pub(crate) fn from_columns(
        prefix: Option<String>,
        micros: Option<i64>,
        is_revoked: bool,
    ) -> Option<Self> {
        Some(Self { prefix: prefix?, written_at: Timestamp::from_micros(micros?), is_revoked })
    }
}

/// An action together with the author of its trigger or endpoint.
#[derive(Debug)]
pub(crate) struct AuthoredAction {
    pub(crate) trigger_id: Uuid,
    pub(crate) name: String,
    pub(crate) is_endpoint: bool,
    pub(crate) author: ActionAuthor,
    pub(crate) action: ActionRecord,
}

impl TriggerWriteAttribution {
    /// The value of the `by_admin` column, or `None` if the write leaves it unchanged.
    pub(super) fn by_admin(self) -> Option<bool> {
        match self {
            Self::Administrator => Some(true),
            Self::Writer => Some(false),
            Self::Unchanged => None,
        }
    }
}

/// Returns the effective author for the deliveries of a trigger or an endpoint.
pub(crate) async fn authorship(
    engine: &Engine,
    trigger_id: Uuid,
) -> Result<JobOwnerAuthorRevision, StoreError> {
    const SQL: &str =
        "SELECT t.tenant_id, t.is_endpoint, t.revision, a.by_admin, a.revision AS authored_revision
        FROM triggers t LEFT JOIN trigger_authors a ON a.trigger_id = t.trigger_id
        WHERE t.trigger_id = $1 AND t.deleted_at IS NULL";
    let Some(row) = sql(SQL).bind(trigger_id).read_one(engine).await? else {
        return Ok(JobOwnerAuthorRevision { author: ActionAuthor::Writer, revision: 0 });
    };
    let mut author = author_of(&row)?;
    if author != ActionAuthor::Writer && row.get::<bool>("is_endpoint")? {
        // An endpoint's job does not record which trigger created it, so the least trusted author among the
        // triggers that forward to the endpoint applies.
        let filter = format!("AND NOT a.by_admin AND x.action_type = '{ENDPOINT}'");
        let rows = select_actions(row.get("tenant_id")?, &filter).read(engine).await?;
        let references = decode(&rows, authored_action)?;
        if references.iter().any(|reference| endpoint_of(&reference.action) == Some(trigger_id)) {
            author = ActionAuthor::Writer;
        }
    }
    Ok(JobOwnerAuthorRevision { author, revision: row.get("revision")? })
}

/// The keys that wrote the triggers which still deliver, each with its organization.
pub(crate) async fn active_keys(engine: &Engine) -> Result<Vec<(TenantId, String)>, StoreError> {
    const SQL: &str = "SELECT DISTINCT tenant_id, author_key FROM triggers
        WHERE deleted_at IS NULL AND author_key IS NOT NULL AND NOT is_author_revoked";
    decode(&sql(SQL).read(engine).await?, |row| Ok((row.get("tenant_id")?, row.get("author_key")?)))
}

/// The triggers that a key wrote before a time, and that still deliver.
pub(crate) async fn written_before(
    engine: &Engine,
    tenant_id: TenantId,
    prefix: &str,
    cutoff: Timestamp,
) -> Result<Vec<Uuid>, StoreError> {
    const SQL: &str = "SELECT trigger_id FROM triggers
        WHERE tenant_id = $1 AND deleted_at IS NULL AND author_key = $2 AND authored_at < $3 AND NOT is_author_revoked";
    let select = sql(SQL).bind(tenant_id).bind(prefix).bind(cutoff.micros());
    decode(&select.read(engine).await?, |row| row.get("trigger_id"))
}

/// The actions of all of an organization's triggers and endpoints, ordered by their ID. The quotas of triggers bound the result.
pub(crate) async fn actions(engine: &Engine, tenant_id: TenantId) -> Result<Vec<AuthoredAction>, StoreError> {
    decode(&select_actions(tenant_id, "").read(engine).await?, authored_action)
}

/// Like [`actions`], but reads through the doctor's diagnostic connection.
pub(crate) async fn inspect_actions(
    inspector: &dyn Diagnostics,
    tenant_id: TenantId,
) -> Result<Vec<AuthoredAction>, StoreError> {
    decode(&select_actions(tenant_id, "").inspect(inspector).await?, authored_action)
}

fn select_actions(tenant_id: TenantId, filter: &str) -> Statement {
    let text = format!(
        "SELECT t.trigger_id, t.name, t.is_endpoint, t.revision, a.by_admin, a.revision AS authored_revision,
             x.action_id, x.action_type, x.priority, x.config, x.sealed
         FROM triggers t JOIN trigger_actions x ON x.trigger_id = t.trigger_id
             LEFT JOIN trigger_authors a ON a.trigger_id = t.trigger_id
         WHERE t.tenant_id = $1 AND t.deleted_at IS NULL {filter} ORDER BY t.trigger_id"
    );
    sql(text).bind(tenant_id)
}

fn authored_action(row: &SqlRow) -> Result<AuthoredAction, StoreError> {
    Ok(AuthoredAction {
        trigger_id: row.get("trigger_id")?,
        name: row.get("name")?,
        is_endpoint: row.get("is_endpoint")?,
        author: author_of(row)?,
        action: ActionRecord {
            action_id: row.get("action_id")?,
            action_type: row.get("action_type")?,
            priority: row.get("priority")?,
            config: row.get("config")?,
            sealed: row.get("sealed")?,
        },
    })
}

fn author_of(row: &SqlRow) -> Result<ActionAuthor, StoreError> {
    let revision: u64 = row.get("revision")?;
    let is_current = row.get::<Option<u64>>("authored_revision")? == Some(revision);
    Ok(match row.get::<Option<bool>>("by_admin")? {
        Some(false) => ActionAuthor::Writer,
        Some(true) if is_current => ActionAuthor::Administrator,
        Some(true) | None => ActionAuthor::Unknown,
    })
}
