//! Rotation of the node's own keys, for its global administrator.
//!
//! No private key is in a request or a response.

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, JsonBody, Principal};
use bowline_runtime::async_trait;
use bowline_store::key_rotations::NodeKeyKind;
use bowline_types::Code;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::state::GatewayState;

/// Rotates the node's keys.
#[async_trait]
pub trait KeyRotator: std::fmt::Debug + Send + Sync {
    /// Starts, resumes or finishes a rotation. It MUST be safe to cancel at any point, and to call concurrently.
    async fn rotate(&self, kind: NodeKeyKind, finish: bool) -> Result<NodeKeyRotation, ApiError>;

    /// The state of a key; `None` if this build has no such key.
    async fn state(&self, kind: NodeKeyKind) -> Result<Option<NodeKeyState>, ApiError>;

    /// See [`NodeKeys::mismatches`].
    fn mismatches(&self) -> Vec<String>;
}

/// Whether a key's rotation needs attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeKeyState {
    /// The key was never rotated, or its latest rotation is finished.
    Current,
    /// The new key is in use, and the previous one is not retired yet.
    Unfinished,
    /// The key in use has a successor, because a rotation was interrupted or undone by a restore.
    Superseded,
}

/// The states of the node's keys.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NodeKeys {
    /// The key that signs receipts.
    pub sequencer: NodeKeyState,
    /// The key that encrypts secrets; null in a build without one.
    pub secrets: Option<NodeKeyState>,
    /// Describes each key that differed from that of the database's other nodes at startup.
    #[serde(default)]
    pub mismatches: Vec<String>,
}

/// The step of a rotation to perform.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeKeyRotationRequest {
    /// Retire the previous key: a node that has only that key can no longer start.
    #[serde(default)]
    finish: bool,
}

/// The state of a key's latest rotation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeKeyRotation {
    /// The previous sequencer public key, or the fingerprint of the previous secrets key.
    pub previous_key: String,
    /// The public key or fingerprint of its successor.
    pub current_key: String,
    /// Whether an earlier request started this rotation.
    pub resumed: bool,
    /// Whether the previous key is retired.
    pub finished: bool,
    /// The number of records that this request re-encrypted.
    pub reencrypted: u64,
    /// The number of records that this node cannot decrypt, and left unchanged.
    pub unreadable: u64,
}

/// Rotate the sequencer key of this node and of all nodes that share it. The previous key signs its successor.
///
/// Until the rotation is finished, repeating the request resumes it and creates no further key.
#[utoipa::path(post, path = "/api/v1/sequencer/keys/rotate", operation_id = "rotate_sequencer_key", tag = "keys", request_body = NodeKeyRotationRequest, responses(
    (status = 200, description = "The new key is in use", body = NodeKeyRotation),
    (status = 400, description = "There is no rotation to finish, the settings still supply the previous key, or the limit on rotations is reached")))]
pub(super) async fn rotate_sequencer(
    State(api): State<GatewayState>,
    principal: Principal,
    JsonBody(request): JsonBody<NodeKeyRotationRequest>,
) -> Result<Json<NodeKeyRotation>, ApiError> {
    rotate(&api, &principal, NodeKeyKind::Sequencer, request.finish).await
}

/// Rotate the secrets key and re-encrypt the stored secrets.
///
/// Until the rotation is finished, repeating the request resumes it and creates no further key.
#[utoipa::path(post, path = "/api/v1/secrets-key/rotate", operation_id = "rotate_secrets_key", tag = "keys", request_body = NodeKeyRotationRequest, responses(
    (status = 200, description = "The new key is in use", body = NodeKeyRotation),
    (status = 400, description = "There is no rotation to finish, the settings still supply the previous key, or the limit on rotations is reached"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this build has no secrets key")))]
pub(super) async fn rotate_secrets(
    State(api): State<GatewayState>,
    principal: Principal,
    JsonBody(request): JsonBody<NodeKeyRotationRequest>,
) -> Result<Json<NodeKeyRotation>, ApiError> {
    rotate(&api, &principal, NodeKeyKind::Secrets, request.finish).await
}

/// Retrieve the rotation state of this node's keys.
#[utoipa::path(get, path = "/api/v1/node-keys", operation_id = "get_node_keys", tag = "keys", responses(
    (status = 200, description = "The state of each key", body = NodeKeys)))]
pub(crate) async fn states(
    State(api): State<GatewayState>,
    principal: Principal,
) -> Result<Json<NodeKeys>, ApiError> {
    let rotator = authorized_rotator(&api, &principal)?;
    let sequencer = rotator.state(NodeKeyKind::Sequencer).await?;
    Ok(Json(NodeKeys {
        sequencer: sequencer
            .ok_or_else(|| ApiError::new(Code::InternalError, "the node has no sequencer key"))?,
        secrets: rotator.state(NodeKeyKind::Secrets).await?,
        mismatches: rotator.mismatches(),
    }))
}

async fn rotate(
    api: &GatewayState,
    principal: &Principal,
    kind: NodeKeyKind,
    finish: bool,
) -> Result<Json<NodeKeyRotation>, ApiError> {
    let rotator = authorized_rotator(api, principal)?;
    // Recorded first, because an interrupted request may already have changed the key.
    let action = if finish { "node_key.retirement_requested" } else { "node_key.rotation_requested" };
    api.record_audit_action(principal, principal.tenant_id, action, kind.as_str()).await;
    rotator.rotate(kind, finish).await.map(Json)
}

fn authorized_rotator<'a>(
    api: &'a GatewayState,
    principal: &Principal,
) -> Result<&'a dyn KeyRotator, ApiError> {
    principal.require_global_admin()?;
    api.key_rotator
        .as_deref()
        .ok_or_else(|| ApiError::new(Code::SubsystemDisabled, "this process cannot rotate keys"))
}
