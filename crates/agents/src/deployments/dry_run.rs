//! Tries a deployment without storing a version or replacing an instance.
//!
//! The module starts with copies of each instance's keys and state, and its effects are dropped. A compilation that outlasts the
//! request continues, so a repeated request finds the module in the cache.

use std::sync::Arc;

use bowline_http::QuotaDemand;
use bowline_runtime::compute;
use bowline_types::{AgentId, TenantId};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::ToSchema;

use super::rollout::instance_group;
use super::{DeployRequest, DeploymentService, check};
use crate::host::{Agent, AgentHostHandle, CompiledAgentVersion, HostError, instances};
use crate::model::deployment::Strategy;
use crate::sandbox::{AgentInstanceIdentity, raise_default_limits};

/// A deployment in which no problem was found.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentDeploymentCheck)]
pub struct DeploymentCheck {
    /// Whether the module was started. If not, it is still compiling or the agent's node did not respond; repeat the request.
    pub started: bool,
    /// The quotas that the deployment's instances must fit within.
    pub quotas: Vec<QuotaDemand>,
    /// Whether the deployment changes the agent's tools, including their secrets.
    pub changes_tools: bool,
}

impl DeploymentService {
    /// Returns the error that the real deployment would fail with. This MUST run on the node that would
    /// execute the deployment.
    pub(crate) async fn dry_run(&self, mut request: DeployRequest) -> Result<DeploymentCheck, HostError> {
        let host = &self.0.host;
        let tools = &self.0.tools;
        let tenant_id = request.tenant_id;
        if check::validate_request(host, tools, &request)?.is_none() {
            raise_default_limits(&request.code, &mut request.manifest.resources);
        }
        self.registry().check_idle(tenant_id, &request.name)?;
        let present = host.agents().find(tenant_id, request.name.as_str());
        if let Some(agent) = &present {
            check::ensure_first_instance(host, agent)?;
        }
        let id = present.as_ref().map_or_else(AgentId::random, |agent| agent.id());
        let previous = present.as_ref().map(|agent| agent.manifest());
        let count = request.manifest.scaling.instances;
        instances::check_names(host.agents(), tenant_id, id, &request.name, count)
            .and_then(|()| tools.secrets().seal(tenant_id, &mut request.manifest, previous.as_deref()))
            .map_err(|problem| HostError::Manifest(vec![problem]))?;
        let changes_tools = previous
            .is_none_or(|previous| tools.secrets().tools_differ(tenant_id, &previous, &request.manifest));
        host.store().check_capacity()?;
        let running = present.map(|agent| instance_group(host, &agent)).unwrap_or_default();
        let quotas = quotas(host, tenant_id, [running.len() as u64, count.into()]);
        let started = match timeout(request.time_max, Box::pin(self.try_start(request, id, &running))).await {
            Err(_) | Ok(Err(HostError::Busy)) => false,
            Ok(result) => result.map(|()| true)?,
        };
        Ok(DeploymentCheck { started, quotas, changes_tools })
    }

    async fn try_start(
        &self,
        request: DeployRequest,
        id: AgentId,
        running: &[Arc<Agent>],
    ) -> Result<(), HostError> {
        let DeployRequest { tenant_id, name, code, manifest, request_ended, time_max, .. } = request;
        let host = &self.0.host;
        let manifest = Arc::new(manifest);
        let identity = AgentInstanceIdentity {
            id,
            name,
            tenant_id,
            manifest: Arc::clone(&manifest),
            clock: Arc::clone(host.clock()),
        };
        let permit = self
            .0
            .compilation_limiter
            .acquire(tenant_id, &request_ended, time_max)
            .await
            .ok_or(HostError::Busy)?;
        let compiler = host.clone();
        let module = compute(move || check::compile_and_start(&compiler, &identity, &code, permit)).await;
        let module = module.map_err(|error| HostError::Failed(error.to_string()))??;
        if request.allow_state_loss || matches!(request.strategy, Strategy::Shadow { .. }) {
            return Ok(());
        }
        for surplus in instances::instances_above(host.agents(), id, manifest.scaling.instances) {
            check::validate_instance_removal(host, &surplus, false).await?;
        }
        for agent in running {
            let version = agent.record().versions.iter().map(|kept| kept.version).max().unwrap_or(0) + 1;
            agent
                .check_install(CompiledAgentVersion {
                    version,
                    module: module.clone(),
                    manifest: Arc::clone(&manifest),
                })
                .await?;
        }
        Ok(())
    }
}

/// The quotas for a change in the number of an agent's instances.
fn quotas(host: &AgentHostHandle, tenant_id: TenantId, [before, after]: [u64; 2]) -> Vec<QuotaDemand> {
    if !host.store().is_replicated() {
        return vec![host.agents().quota(tenant_id).replacing(before, after)];
    }
    let view = host.store().view();
    let of_tenant = host.agents().list(Some(tenant_id)).len() as u64;
    vec![
        QuotaDemand::new("agents.per_tenant_max", view.limits.per_tenant_max, of_tenant)
            .replacing(before, after),
        // This demand requires free capacity but does not consume the quota, because the next agent may be
        // placed on another node.
        QuotaDemand::new("agents.agents_max", view.limits.agents_max, host.local_agents().len() as u64)
            .requiring(after.saturating_sub(before)),
    ]
}
