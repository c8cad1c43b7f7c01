//! The sidecar's routes on the node's main address: its status, and administrators' requests such as
//! backfilling missing blocks.
//!
//! The network's own data is served by the sidecar's listeners.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_http::{ApiError, EmptyJsonBody, Principal, RawBody, Routes, parse_json, routes};
use bowline_projection::{Projector, RebuildError};
use bowline_store::Permission;
use bowline_types::Code;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::backfill::BACKFILL;
use crate::backfilled::BackfilledBlockRanges;
use crate::handle::{CasperNodeStatus, NodeConnectionsHandle};
use crate::index::CasperEventIndexer;
use crate::network::CasperEventReader;
use crate::retention::{CasperPayloadStats, CasperPruneResult, PruneRequest};
use crate::tables::{self, StoredBlockHeights};

/// The state of these routes. `network` is `None` if no network is configured.
#[derive(Debug, Clone)]
pub(crate) struct CasperRoutesState {
    pub(crate) network: Option<(CasperEventReader, NodeConnectionsHandle)>,
}

/// Returns the routes with their OpenAPI annotations, which need no state.
pub(crate) fn routes() -> Routes<CasperRoutesState> {
    Routes::default()
        .with(routes!(status))
        .with(routes!(backfill))
        .with(routes!(prune))
        .with(routes!(rebuild))
}

/// The network that a sidecar follows.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CasperStatus {
    /// The network's name.
    pub network: String,
    /// The tenant of its stream.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: bowline_types::TenantId,
    /// The store of its stream.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: bowline_types::StoreId,
    /// Events in the event log.
    pub events: u64,
    /// Seconds since the last event; null before the first one.
    pub last_event_secs: Option<i64>,
    /// Why the stored blocks are out of date; null while they keep up with the network.
    pub stalled: Option<String>,
    /// The heights of its blocks.
    pub blocks: StoredBlockHeights,
    /// The backfilled blocks.
    pub backfilled: BackfilledBlockRanges,
    /// The payloads of its events.
    pub payloads: CasperPayloadStats,
    /// Its nodes, as this process sees them.
    pub nodes: Vec<CasperNodeStatus>,
}

/// Get the status of the network's nodes, its events in the event log, and any missing block heights.
#[utoipa::path(get, path = "/api/v1/casper/status", operation_id = "casper_status", tag = "casper", responses(
    (status = 200, description = "The state of the network", body = CasperStatus),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: no network is configured")))]
async fn status(
    State(state): State<CasperRoutesState>,
    principal: Principal,
) -> Result<Json<CasperStatus>, ApiError> {
    principal.require(Permission::Read)?;
    Ok(Json(state.status().await?))
}

/// Backfill missing blocks now. The process that follows the network starts within a second. Blocks that no node has remain missing.
#[utoipa::path(post, path = "/api/v1/casper/backfill", operation_id = "casper_backfill", tag = "casper", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 202, description = "Backfill was requested; the response lists the gaps before it", body = CasperStatus),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: no network is configured")))]
async fn backfill(
    State(state): State<CasperRoutesState>,
    principal: Principal,
    _: EmptyJsonBody,
) -> Result<(StatusCode, Json<CasperStatus>), ApiError> {
    principal.require_global_admin()?;
    let status = state.status().await?;
    if let Some((network, _)) = &state.network {
        let engine = network.engine();
        let request = engine.transact(|tx| {
            Box::pin(async move {
                tx.raise_epoch(BACKFILL);
                Ok(())
            })
        });
        request.await?;
    }
    Ok((StatusCode::ACCEPTED, Json(status)))
}

/// Prune the payloads of old events. The events and their proofs are retained, and the newest block stays complete. Each request runs
/// for a few seconds; repeat it until `is_done`.
#[utoipa::path(post, path = "/api/v1/casper/prune", operation_id = "casper_prune", tag = "casper", request_body = PruneRequest, responses(
    (status = 200, description = "The payloads removed or counted", body = CasperPruneResult),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: no network is configured")))]
async fn prune(
    State(state): State<CasperRoutesState>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<Json<CasperPruneResult>, ApiError> {
    principal.require_global_admin()?;
    let (network, _) = state.require_network()?;
    Ok(Json(network.prune(parse_json(&body)?).await?))
}

/// Rebuild the index of blocks, faults and transactions, for example after an audit finds errors. Lists and gaps are incomplete until
/// all events are reindexed.
#[utoipa::path(post, path = "/api/v1/casper/rebuild", operation_id = "casper_rebuild", tag = "casper", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 202, description = "The index was cleared and is being rebuilt from the first event", body = CasperStatus),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: no network is configured")))]
async fn rebuild(
    State(state): State<CasperRoutesState>,
    principal: Principal,
    _: EmptyJsonBody,
) -> Result<(StatusCode, Json<CasperStatus>), ApiError> {
    principal.require_global_admin()?;
    let (network, _) = state.require_network()?;
    let index = CasperEventIndexer { stream: network.stream };
    match Projector::rebuild(network.line.store.as_ref(), &index).await {
        Ok(()) => Ok((StatusCode::ACCEPTED, Json(state.status().await?))),
        Err(RebuildError::Store(error)) => Err(error.into()),
        Err(RebuildError::Original(error)) => Err(ApiError::new(Code::InternalError, error.to_string())),
    }
}

impl CasperRoutesState {
    fn require_network(&self) -> Result<&(CasperEventReader, NodeConnectionsHandle), ApiError> {
        self.network.as_ref().ok_or_else(|| {
            let message = "this node follows no Casper network; set `casper.network` and `casper.nodes`";
            ApiError::new(Code::SubsystemDisabled, message)
        })
    }

    async fn status(&self) -> Result<CasperStatus, ApiError> {
        let (network, handle) = self.require_network()?;
        let CasperEventReader { line, stream, name, .. } = network;
        let head = line.reader.head(*stream).await?;
        Ok(CasperStatus {
            network: name.to_string(),
            tenant_id: stream.tenant_id,
            store_id: stream.store_id,
            events: head.as_ref().map_or(0, |head| head.head),
            last_event_secs: head.map(|head| network.silence_secs(&head)),
            stalled: network.stall_reason().await?,
            blocks: tables::heights(&network.engine(), stream.store_id).await?,
            backfilled: network.backfilled().await?,
            payloads: network.payload_stats().await?,
            nodes: handle.nodes(),
        })
    }
}
