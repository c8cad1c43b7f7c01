//! Routes for the node's global administrator to list the database's epochs, and to accept the loss of
//! acknowledged events after a rewind.
//!
//! Both routes work while the node is halted. Stored API keys cannot be checked then, so they need the
//! administrator's own key.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, AuditAction, JsonBody, Principal};
use bowline_store::EventLogStore;
use bowline_store::continuity::epochs::{self, ContinuityStatus, EpochStage};
use bowline_store::continuity::{AcknowledgedEventPosition, ContinuityEpoch, inbox, late_losses, marks};
use bowline_types::{TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::state::GatewayState;

const LOSSES_MAX: usize = 20;

/// The restores, rewinds and promotions of a database.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RewindStatus {
    /// Whether signing, deliveries and reads have stopped.
    pub is_halted: bool,
    /// During a halt, up to 20 of the streams that have lost events.
    pub losses: Vec<LostEvents>,
    /// Newest first.
    pub epochs: Vec<LogEpoch>,
    /// Why this node cannot check its database or maintain its `continuity` folder.
    pub problem: Option<String>,
}

/// A stream that lacks an acknowledged event.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LostEvents {
    /// `TENANT/STORE`.
    pub stream: String,
    /// Its last number in the database.
    pub head: u64,
    /// The highest number that is known to be lost.
    pub lost_through: u64,
}

/// A period between restores, rewinds and promotions.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LogEpoch {
    /// Its ID.
    pub id: Uuid,
    /// `created`, `restore`, `reload`, `rewind` or `promotion`.
    pub cause: String,
    /// When it began.
    #[schema(value_type = String, format = "date-time")]
    pub at: Timestamp,
    /// Whether its records are signed and the carry-over is complete.
    pub is_recorded: bool,
    /// Where restrictions were carried over from: `replaced_store`, `continuity`, or neither.
    pub sources: Vec<String>,
    /// Once it is recorded, the number of streams that are known to have lost events.
    pub rewound_streams: u64,
    /// Whether `rewound_streams` is the whole loss. Otherwise it is a lower bound, which grows as further nodes start.
    #[serde(default)]
    pub is_count_complete: bool,
    /// Whether it began with a loss that nobody has accepted.
    pub needs_acceptance: bool,
    /// Whether deliveries and calls wait until it is accepted, because nothing was carried over.
    #[serde(default)]
    pub holds_effects: bool,
    /// Who accepted the loss.
    pub accepted_by: Option<String>,
    /// The earlier epochs that this loss removed from the database, by ID, with the times when they began.
    #[schema(value_type = BTreeMap<String, String>)]
    pub abandoned: BTreeMap<Uuid, Timestamp>,
}

/// The loss to accept.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RewindAcceptance {
    /// The epoch. Earlier losses are accepted with it, and later ones are not.
    epoch: Uuid,
}

impl From<ContinuityStatus> for RewindStatus {
    fn from(status: ContinuityStatus) -> Self {
        let is_halted = status.is_halted();
        let epochs = status.epochs.into_iter().rev().map(|epoch| LogEpoch {
            needs_acceptance: needs_acceptance(&epoch),
            holds_effects: epoch.is_holding_effects(),
            id: epoch.id,
            cause: epoch.cause.as_str().to_owned(),
            at: epoch.at,
            is_recorded: epoch.stage == EpochStage::Recorded,
            sources: epoch.sources,
            rewound_streams: epoch.rewound_streams,
            is_count_complete: epoch.is_accounted_for,
            accepted_by: epoch.accepted_by,
            abandoned: epoch.abandoned,
        });
        Self { is_halted, losses: Vec::new(), epochs: epochs.collect(), problem: None }
    }
}

/// Retrieve the database's epochs, and whether a loss of data has halted the node.
#[utoipa::path(get, path = "/api/v1/rewinds", operation_id = "get_rewinds", tag = "operate", responses(
    (status = 200, description = "The status", body = RewindStatus)))]
pub(crate) async fn status(
    State(api): State<GatewayState>,
    principal: Principal,
) -> Result<Json<RewindStatus>, ApiError> {
    principal.require_global_admin()?;
    let engine = api.line.store.engine();
    let store =
        if engine.continuity().is_closed() { engine.bypassing_gate() } else { api.line.store.clone() };
    describe(&api, store.as_ref()).await
}

/// Accept a loss of data. Halted nodes restart, sign restore records and continue. After a restore, this ends the doctor's warning and releases held effects.
#[utoipa::path(post, path = "/api/v1/rewinds/accept", operation_id = "accept_rewind", tag = "operate", request_body = RewindAcceptance, responses(
    (status = 200, description = "The loss is accepted", body = RewindStatus),
    (status = 400, description = "The database has no such epoch")))]
pub(super) async fn accept(
    State(api): State<GatewayState>,
    principal: Principal,
    JsonBody(request): JsonBody<RewindAcceptance>,
) -> Result<Json<RewindStatus>, ApiError> {
    principal.require_global_admin()?;
    let store = api.line.store.engine().bypassing_gate();
    let all = epochs::status(store.as_ref()).await?.epochs;
    let position = all.iter().position(|epoch| epoch.id == request.epoch);
    let position = position.ok_or_else(|| ApiError::field("epoch", "is not an epoch of this database"))?;
    for epoch in &all[..=position] {
        if needs_acceptance(epoch) {
            let stage =
                if epoch.stage == EpochStage::Halted { EpochStage::Pending } else { EpochStage::Recorded };
            let accepted =
                ContinuityEpoch { stage, accepted_by: Some(principal.actor_name()), ..epoch.clone() };
            epochs::update(&store.engine(), epoch.stage, &accepted).await?;
            let action = AuditAction {
                tenant_id: TenantId::NIL,
                name: "rewind.accepted",
                subject: epoch.id.to_string(),
            };
            principal.record_audit_entry(store.as_ref(), api.line.clock.now(), action).await;
        }
    }
    describe(&api, store.as_ref()).await
}

fn needs_acceptance(epoch: &ContinuityEpoch) -> bool {
    epoch.cause.is_loss()
        && epoch.accepted_by.is_none()
        && matches!(epoch.stage, EpochStage::Halted | EpochStage::Recorded)
}

async fn describe(api: &GatewayState, store: &dyn EventLogStore) -> Result<Json<RewindStatus>, ApiError> {
    let own = api.line.store.engine();
    let mut status = RewindStatus::from(epochs::status(store).await?);
    status.is_halted |= own.continuity().is_closed();
    status.problem = own.continuity().problem();
    for epoch in
        status.epochs.iter_mut().filter(|epoch| epoch.needs_acceptance || epoch.accepted_by.is_some())
    {
        let late = late_losses::count(&store.engine(), epoch.id).await?;
        epoch.rewound_streams += late;
        epoch.is_count_complete &= late == 0;
    }
    if status.is_halted {
        let lost = inbox::page(&store.engine(), marks::KIND, &mut String::new()).await?.unwrap_or_default();
        for entry in lost.iter().take(LOSSES_MAX) {
            let AcknowledgedEventPosition { stream, number, .. } = entry.parse()?;
            let head = store.head(stream).await?.map_or(0, |head| head.head);
            status.losses.push(LostEvents { stream: stream.to_string(), head, lost_through: number });
        }
    }
    Ok(Json(status))
}
