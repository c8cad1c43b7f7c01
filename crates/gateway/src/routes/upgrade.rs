//! The route that shows the global administrator the storage level, and the nodes that an upgrade must stop.
//!
//! No route raises the level, because no node may be running at that time.

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, Principal};
use bowline_runtime::STORAGE_LEVEL;
use bowline_store::storage_level::{self, ConnectedNode};
use bowline_types::EngineKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::state::GatewayState;

/// The storage level of the data, and the nodes that use it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct UpgradeStatus {
    /// The storage level of the data.
    pub level: u32,
    /// The storage level of this release.
    pub supported_level: u32,
    /// The nodes that are connected to the database.
    pub nodes: Vec<UpgradeNode>,
}

/// A node and its storage level.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct UpgradeNode {
    /// A description of the node's database session.
    pub name: String,
    /// Null if the level is below 3.
    pub level: Option<u32>,
}

/// Retrieve the storage level and the connected nodes.
#[utoipa::path(get, path = "/api/v1/upgrade", operation_id = "get_upgrade_status", tag = "operate", responses(
    (status = 200, description = "The status", body = UpgradeStatus)))]
pub(super) async fn status(
    State(api): State<GatewayState>,
    principal: Principal,
) -> Result<Json<UpgradeStatus>, ApiError> {
    principal.require_global_admin()?;
    let connected = storage_level::connected_nodes(api.line.store.as_ref()).await?;
    let mut nodes: Vec<_> = connected.into_iter().map(UpgradeNode::from).collect();
    if api.line.store.engine().kind() == EngineKind::Sqlite {
        nodes.push(UpgradeNode { name: "this node".to_owned(), level: Some(STORAGE_LEVEL) });
    }
    // A node serves only data of its own level.
    Ok(Json(UpgradeStatus { level: STORAGE_LEVEL, supported_level: STORAGE_LEVEL, nodes }))
}

impl From<ConnectedNode> for UpgradeNode {
    fn from(ConnectedNode { name, level, .. }: ConnectedNode) -> Self {
        Self { name, level }
    }
}
