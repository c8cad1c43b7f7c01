//! Deploys agents and their later versions.
//!
//! If a request omits the module or parts of the manifest, they are inherited from the current version. The
//! caller is authorized before the body is read, because the body may exceed the node's usual limit. A
//! deployment continues if the client disconnects.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_cluster::NodeClusterStatus;
use bowline_http::{
    AccessControl, ApiError, OrganizationPrincipal, PathParams, QueryStringParams, RawBody, parse_json,
};
use bowline_store::Permission;
use bowline_types::{Code, TenantId};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use utoipa::{IntoParams, ToSchema};

use super::forwarding::node_unavailable;
use super::node_request::{NodeRequest, SerializedResponse};
use super::{AgentRoutes, HostedAgentState, run_to_completion, spawn_blocking_read, wait_max};
use crate::deployments::{DeployRequest, DeploymentCheck};
use crate::host::HostError;
use crate::model::deployment::{Deployment, DeploymentState, Strategy};
use crate::model::{AgentName, MODULE_BYTES_MAX, Manifest};
use crate::store::VersionRecord;

/// The body size limit, which allows for the largest module in base64 plus a manifest.
const BODY_BYTES_MAX: usize = MODULE_BYTES_MAX / 3 * 4 + (1 << 20);

/// A new agent, or a new version of an existing agent.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentDeployRequest)]
pub(super) struct NewAgent {
    /// Its name.
    #[schema(value_type = String)]
    name: AgentName,
    /// The WASM module or component of up to 64 MiB, in base64.
    #[serde(rename = "module")]
    _module: String,
    /// The manifest. If omitted, the current version's manifest is used, or else the defaults.
    manifest: Option<Manifest>,
    /// A JSON merge patch (RFC 7396) for the manifest. It changes only what it names, and `null` removes a member.
    manifest_patch: Option<Map<String, Value>>,
    /// The rollout strategy for a new version. By default, instances are replaced one at a time.
    strategy: Option<Strategy>,
    /// A deployer's signature, 128 hex digits, if the node requires one.
    signature: Option<String>,
    /// Proceed even if state cannot be carried over, or removed instances hold data.
    #[serde(default)]
    allow_state_loss: bool,
}

/// A new version of an agent.
#[derive(Debug, Deserialize, ToSchema, Clone, Serialize)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentUpdateRequest)]
pub(super) struct NewAgentVersion {
    /// The WASM module or component of up to 64 MiB, in base64. Defaults to the current one.
    #[serde(rename = "module")]
    _module: Option<String>,
    /// The manifest. Defaults to the current one.
    manifest: Option<Manifest>,
    /// A JSON merge patch (RFC 7396) for the manifest. It changes only what it names, and `null` removes a member.
    manifest_patch: Option<Map<String, Value>>,
    /// The rollout strategy. By default, instances are replaced one at a time.
    strategy: Option<Strategy>,
    /// A deployer's signature, 128 hex digits, if the node requires one.
    signature: Option<String>,
    /// Proceed even if state cannot be carried over, or removed instances hold data.
    #[serde(default)]
    allow_state_loss: bool,
}

/// Where a new agent runs.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DeployQuery {
    /// The node of a new agent. The default is the node of its supervision group, or else the one with the fewest agents.
    node: Option<String>,
}

/// Deploy an agent, or a new version if the name already exists.
///
/// A long compilation continues in the background, with the deployment in the state `validating`. With `Prefer: respond-async`, the
/// response is sent after three seconds of compilation.
#[utoipa::path(post, path = "/api/v1/agents", operation_id = "deploy_agent", tag = "agents", params(DeployQuery), request_body = NewAgent, responses(
    (status = 201, description = "The deployment has started or completed", body = Deployment),
    (status = 400, description = "`INVALID_WASM`, `INVALID_SIGNATURE`, or an invalid manifest; the details list the invalid fields"),
    (status = 409, description = "`TOO_MANY_AGENTS`, or `AGENT_STATE_CONFLICT`: another deployment is in progress"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents"),
    (status = 503, description = "`SERVICE_UNAVAILABLE`: other modules are being compiled; nothing was changed")))]
pub(super) async fn deploy(
    State(state): State<AgentRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    QueryStringParams(query): QueryStringParams<DeployQuery>,
    request: Request,
) -> Result<(StatusCode, Json<SerializedResponse>), ApiError> {
    // With a credential for all organizations, the error that this process hosts no agents takes precedence
    // over the error that no organization is named.
    member.require_organization_or_all(Permission::Admin)?;
    // Read the whole upload first: a response sent before it ends can reach the client as a connection reset.
    let upload = ModuleUpload::read(request, &access).await;
    let open = state.state_for_write().await?;
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    let (NewAgent { name, manifest, manifest_patch, strategy, signature, allow_state_loss, .. }, upload) =
        upload?;
    let version =
        NewAgentVersion { _module: None, manifest, manifest_patch, strategy, signature, allow_state_loss };
    Ok((StatusCode::CREATED, Json(open.deploy(&member, tenant_id, name, query.node, version, upload).await?)))
}

/// Validate a deployment, and start its module with a copy of the agent's state, without deploying it.
#[utoipa::path(post, path = "/api/v1/agent-deployments/check", operation_id = "check_agent_deployment", tag = "agents", request_body = NewAgent, responses(
    (status = 200, description = "No problem was found", body = DeploymentCheck),
    (status = 400, description = "`INVALID_WASM`, `INVALID_SIGNATURE`, or an invalid manifest; the details list the invalid fields"),
    (status = 409, description = "`AGENT_STATE_CONFLICT`: the state cannot be carried over, another deployment is in progress, or the agent is an instance of another one"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn check(
    State(state): State<AgentRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    request: Request,
) -> Result<Json<SerializedResponse>, ApiError> {
    member.require_organization_or_all(Permission::Admin)?;
    let upload = ModuleUpload::read(request, &access).await;
    let open = state.state_for_write().await?;
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    let (NewAgent { name, manifest, manifest_patch, strategy, signature, allow_state_loss, .. }, upload) =
        upload?;
    let new =
        NewAgentVersion { _module: None, manifest, manifest_patch, strategy, signature, allow_state_loss };
    let group = new.supervision_group();
    let request =
        NodeRequest::CheckDeployment(Box::new(upload.into_call(&member, tenant_id, name.clone(), new)));
    let node = || open.node_for(tenant_id, &name, group.as_deref(), None);
    open.execute_on_chosen_node(&request, node).await.map(Json)
}

/// Deploy a new version of an agent with a new module, a new manifest, or both.
#[utoipa::path(put, path = "/api/v1/agents/{agent_id}", operation_id = "update_agent", tag = "agents",
    params(("agent_id" = String, Path, description = "The agent's name or id")), request_body = NewAgentVersion, responses(
    (status = 200, description = "The deployment has started or completed", body = Deployment),
    (status = 400, description = "`INVALID_WASM`, `INVALID_SIGNATURE`, or an invalid manifest; the details list the invalid fields"),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 409, description = "`AGENT_STATE_CONFLICT`: another deployment is in progress"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents"),
    (status = 503, description = "`SERVICE_UNAVAILABLE`: other modules are being compiled; nothing was changed")))]
pub(super) async fn update(
    State(state): State<AgentRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    PathParams(named): PathParams<String>,
    request: Request,
) -> Result<Json<SerializedResponse>, ApiError> {
    let organization = member.require_organization_or_all(Permission::Admin)?;
    let upload = ModuleUpload::read(request, &access).await;
    let open = state.state_for_write().await?;
    let agent = open.agent(organization, &named)?;
    let (version, upload) = upload?;
    open.deploy(&member, agent.tenant_id(), agent.name().clone(), None, version, upload).await.map(Json)
}

/// The module uploaded with a request, and how long the client waits for the response.
struct ModuleUpload {
    code: Option<Vec<u8>>,
    prefers_async: bool,
    deadline: Instant,
}

impl ModuleUpload {
    async fn read<T: DeserializeOwned>(
        request: Request,
        access: &AccessControl,
    ) -> Result<(T, Self), ApiError> {
        let deadline = Instant::now() + wait_max(access);
        let preference = request.headers().get("prefer").and_then(|value| value.to_str().ok());
        let prefers_async = preference.is_some_and(|preference| preference.contains("respond-async"));
        let body = RawBody::read_up_to(request, BODY_BYTES_MAX).await;
        let RawBody(body) = body
            .map_err(|error| if error.code() == Code::PayloadTooLarge { too_large_error() } else { error })?;
        let (code, remainder) = spawn_blocking_read(move || split_module(&body)).await??;
        let remainder_bytes_max = access.limits().body_bytes_max;
        if remainder.len() > remainder_bytes_max {
            return Err(ApiError::new(
                Code::PayloadTooLarge,
                format!("the body without its module is larger than {remainder_bytes_max} bytes"),
            ));
        }
        Ok((parse_json(&remainder)?, Self { code, prefers_async, deadline }))
    }

    fn into_call(
        self,
        member: &OrganizationPrincipal,
        tenant_id: TenantId,
        name: AgentName,
        new: NewAgentVersion,
    ) -> ForwardedDeployRequest {
        ForwardedDeployRequest {
            tenant_id,
            name,
            new,
            code: self.code.map(|code| ModuleBytes(code.into())),
            by: member.actor_name(),
            time_max: self.deadline.saturating_duration_since(Instant::now()),
            prefers_async: self.prefers_async,
        }
    }
}

/// Returns the decoded module, and the body with the module replaced by an empty string. The module does not
/// count toward the limit for parsed JSON.
fn split_module(body: &[u8]) -> Result<(Option<Vec<u8>>, Vec<u8>), ApiError> {
    #[derive(Deserialize)]
    struct DeployBodyModuleField<'b> {
        #[serde(borrow)]
        module: Option<&'b RawValue>,
    }
    #[derive(Deserialize)]
    struct BorrowedJsonString<'b>(#[serde(borrow)] Cow<'b, str>);

    let envelope: DeployBodyModuleField<'_> = serde_json::from_slice(body)
        .map_err(|error| ApiError::new(Code::InvalidRequestBody, format!("invalid body: {error}")))?;
    let Some(raw) = envelope.module.map(RawValue::get) else { return Ok((None, body.to_vec())) };
    let BorrowedJsonString(text) = serde_json::from_str(raw)
        .map_err(|_| ApiError::new(Code::InvalidRequestBody, "module: expected a string"))?;
    let code = STANDARD
        .decode(text.trim())
        .map_err(|error| ApiError::field("module", format!("is not valid base64: {error}")))?;
    if code.len() > MODULE_BYTES_MAX {
        return Err(too_large_error());
    }
    let start = raw.as_ptr().addr() - body.as_ptr().addr();
    Ok((Some(code), [&body[..start], b"\"\"", &body[start + raw.len()..]].concat()))
}

fn too_large_error() -> ApiError {
    ApiError::new(Code::PayloadTooLarge, format!("a module is limited to {} MiB", MODULE_BYTES_MAX >> 20))
}

/// A deployment request that is forwarded to the node that runs the agent.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ForwardedDeployRequest {
    tenant_id: TenantId,
    name: AgentName,
    new: NewAgentVersion,
    code: Option<ModuleBytes>,
    by: String,
    time_max: Duration,
    prefers_async: bool,
}

/// A module's bytes, serialized as base64 in JSON.
#[derive(Clone, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
struct ModuleBytes(Bytes);

impl From<ModuleBytes> for String {
    fn from(module: ModuleBytes) -> Self {
        STANDARD.encode(module.0)
    }
}

impl TryFrom<String> for ModuleBytes {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(|code| Self(code.into()))
    }
}

impl NewAgentVersion {
    fn supervision_group(&self) -> Option<String> {
        match self.manifest_patch.as_ref().and_then(|patch| patch.get("supervision")?.get("group")) {
            Some(patched) => patched.as_str().map(str::to_owned),
            None => self.manifest.as_ref()?.supervision.group.clone(),
        }
    }
}

/// Names a deployment in the audit log by how far it has come.
fn audit_action(response: &SerializedResponse) -> &'static str {
    let response = bowline_types::json_value(response.get()).unwrap_or_default();
    let deployment = response.get("data").unwrap_or(&response);
    match DeploymentState::deserialize(&deployment["state"]) {
        Ok(DeploymentState::Completed) => "agent.deployed",
        Ok(DeploymentState::Failed | DeploymentState::RolledBack) => "agent.deployment_failed",
        Ok(DeploymentState::Validating | DeploymentState::Running) | Err(_) => "agent.deployment_began",
    }
}

impl HostedAgentState {
    async fn deploy(
        self: &Arc<Self>,
        member: &OrganizationPrincipal,
        tenant_id: TenantId,
        name: AgentName,
        requested: Option<String>,
        new: NewAgentVersion,
        upload: ModuleUpload,
    ) -> Result<SerializedResponse, ApiError> {
        let group = new.supervision_group();
        let choose = || self.node_for(tenant_id, &name, group.as_deref(), requested.as_ref());
        choose()?;
        let call = upload.into_call(member, tenant_id, name.clone(), new);
        let deployment = self.execute_on_chosen_node(&NodeRequest::Deploy(Box::new(call)), choose).await?;
        self.record_audit_entry(member, tenant_id, audit_action(&deployment), name.clone()).await;
        if let Some(agent) = self.host.agents().find(tenant_id, name.as_str()) {
            if let Some(member) = self.member.as_ref()
                && !agent.manifest().events.is_empty()
            {
                member.update_remote_subscriptions().await;
            }
            self.host.subscriber().reconcile(&self.host, &agent).await.map_err(|problem| {
                let message =
                    format!("the agent was deployed, but does not receive its `events` yet: {problem}");
                ApiError::new(Code::AgentStateConflict, message)
            })?;
        }
        Ok(deployment)
    }

    /// Chooses the node that must execute a deployment. An existing agent or group stays on its node.
    fn node_for(
        &self,
        tenant_id: TenantId,
        name: &AgentName,
        group: Option<&str>,
        requested: Option<&String>,
    ) -> Result<Option<String>, ApiError> {
        let node = match (&self.member, self.host.agents().find(tenant_id, name.as_str())) {
            (None, _) => Some(self.host.config().node.clone()),
            (Some(_), Some(agent)) => agent.owner().map(str::to_owned),
            (Some(member), None) => {
                let targets: Vec<_> = member.eligible_nodes().into_keys().collect();
                if requested.is_some_and(|requested| !targets.contains(requested)) {
                    return Err(ApiError::field(
                        "node",
                        format!("expected a node that accepts agents: {}", targets.join(", ")),
                    ));
                }
                let of_group = group.and_then(|group| member.node_of_group(tenant_id, group));
                of_group.or_else(|| requested.cloned()).or_else(|| member.emptiest_node(name.as_str()))
            }
        };
        match node {
            Some(node) if requested.is_some_and(|requested| *requested != node) => Err(ApiError::field(
                "node",
                format!(
                    "must be {node} or absent: a deployment cannot move an agent or its supervision group"
                ),
            )),
            node => Ok(node),
        }
    }

    pub(super) async fn deploy_locally(&self, call: ForwardedDeployRequest) -> Result<Deployment, ApiError> {
        let request = self.build_deploy_request(call).await?;
        // This guard is dropped with the request, including when the client disconnects.
        let _request = request.request_ended.clone().drop_guard();
        let deployments = self.host.deployments().clone();
        let deployment =
            run_to_completion(async move { Box::pin(deployments.deploy(request)).await }).await?;
        self.wait_for_commit().await.map(|()| deployment)
    }

    pub(super) async fn check_locally(
        &self,
        call: ForwardedDeployRequest,
    ) -> Result<DeploymentCheck, ApiError> {
        let request = self.build_deploy_request(call).await?;
        Ok(self.host.deployments().dry_run(request).await?)
    }

    /// Builds the deployment request, filling in what the call inherits from the current version.
    async fn build_deploy_request(&self, call: ForwardedDeployRequest) -> Result<DeployRequest, ApiError> {
        let ForwardedDeployRequest { tenant_id, name, new, code, by, time_max, prefers_async } = call;
        if let Some(member) = &self.member {
            if member.settled_standing().await != NodeClusterStatus::Majority {
                return Err(node_unavailable("the node is not ready for agents"));
            }
            let agent = self.host.agents().find(tenant_id, name.as_str());
            if agent.is_some_and(|agent| agent.is_being_removed() || self.local_agent(agent.id()).is_err()) {
                return Err(node_unavailable("the agent is being moved or removed"));
            }
        }
        let record = self.host.agents().find(tenant_id, name.as_str()).map(|agent| agent.record());
        let current = record
            .as_ref()
            .and_then(|record| record.versions.iter().find(|kept| kept.version == record.current));
        let inherits = new.manifest.is_none() || code.is_none();
        let manifest =
            new.manifest.or_else(|| current.map(|current| current.manifest.masked())).unwrap_or_default();
        let manifest = apply_manifest_patch(manifest, new.manifest_patch)?;
        Ok(DeployRequest {
            tenant_id,
            name,
            code: match code {
                Some(code) => code.0.into(),
                None => self.load_version_code(current).await?,
            },
            manifest,
            strategy: new.strategy.unwrap_or_default(),
            signature: new.signature,
            allow_state_loss: new.allow_state_loss,
            by,
            request_ended: CancellationToken::new(),
            time_max,
            prefers_async,
            base_version: if inherits { current.map(|current| current.version) } else { None },
        })
    }

    async fn load_version_code(&self, version: Option<&VersionRecord>) -> Result<Vec<u8>, ApiError> {
        let hash = version
            .ok_or_else(|| ApiError::field("module", "is required: the node has no current module"))?
            .code_hash;
        let store = self.host.store().clone();
        spawn_blocking_read(move || store.code(&hash)).await?.map_err(|fault| HostError::Store(fault).into())
    }
}

fn apply_manifest_patch(manifest: Manifest, patch: Option<Map<String, Value>>) -> Result<Manifest, ApiError> {
    let Some(patch) = patch else { return Ok(manifest) };
    let mut merged = json!(manifest);
    json_patch::merge(&mut merged, &Value::Object(patch));
    serde_json::from_value(merged).map_err(|error| ApiError::field("manifest_patch", error))
}
