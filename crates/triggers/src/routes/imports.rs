//! Announces an import, so that its events do not repeat their native actions.

use axum::Json;
use axum::extract::State;
use bowline_causation::ActionKind;
use bowline_http::{ApiError, ItemResponse, JsonBody, OrganizationPrincipal, data};
use bowline_store::{Permission, StoreError};
use bowline_types::{StoreId, StreamId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{TriggerRoutes, authorize_actions};
use crate::TriggerListQuery;

const PAGE_TRIGGERS: u16 = 100;

/// Events that are about to be appended from an export.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ImportAnnouncement {
    /// Their store.
    #[schema(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// The latest `created_at` among them.
    #[schema(value_type = String, format = "date-time")]
    created_until: Timestamp,
}

/// The effect of an announcement.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AnnouncedImport)]
pub(super) struct ImportAnnouncementResponse {
    /// False if no trigger has a native action, in which case nothing was recorded.
    cancels_actions: bool,
}

/// Cancel the native actions of events that a store receives from now on and that were created by a given time.
#[utoipa::path(post, path = "/api/v1/triggers/imports", operation_id = "announce_import", tag = "triggers",
    request_body = ImportAnnouncement, responses(
    (status = 200, description = "The import can begin", body = ItemResponse<ImportAnnouncementResponse>)))]
pub(super) async fn announce(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    JsonBody(import): JsonBody<ImportAnnouncement>,
) -> Result<Json<ItemResponse<ImportAnnouncementResponse>>, ApiError> {
    // A credential restricted to specific stores may import as long as there is no native action to cancel.
    let tenant_id = match member.principal.store_ids.contains(&import.store_id) {
        true => member.principal.tenant_id,
        false => member.require_single_organization(Permission::Write)?,
    };
    member.principal.require_tenant(Permission::Write, tenant_id)?;
    let mut list = TriggerListQuery { limit: PAGE_TRIGGERS.into(), ..TriggerListQuery::default() };
    loop {
        let (triggers, _) = state.triggers.list(tenant_id, list).await?;
        if triggers.is_empty() {
            return Ok(data(ImportAnnouncementResponse { cancels_actions: false }));
        }
        let mut actions = triggers.into_iter().flat_map(|trigger| trigger.actions);
        if let Some(native) = actions.find(|action| ActionKind::parse(&action.action_type).is_some()) {
            member.require_single_organization(Permission::Write)?;
            authorize_actions(&member, &[native])?;
            break;
        }
        list.offset += u64::from(PAGE_TRIGGERS);
    }
    let announced =
        state.journal.announce_import(StreamId::new(tenant_id, import.store_id), import.created_until).await;
    announced.map_err(|error| StoreError::Unavailable(error.to_string()))?;
    state.record_audit_entry(&member, tenant_id, "import.announced", import.store_id).await;
    Ok(data(ImportAnnouncementResponse { cancels_actions: true }))
}
