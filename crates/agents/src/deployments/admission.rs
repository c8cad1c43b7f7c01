//! Admits a new version of an agent: validates the request, compiles the module, and stores the version.
//!
//! A compilation that outlasts the request continues in the background. The deployment is then stored in the state `validating`
//! before it is acknowledged, so its outcome can always be queried.

use std::sync::Arc;
use std::time::Duration;

use bowline_types::{AgentId, TenantId};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{BEGAN_EVENT_TYPE, DeploymentService, check, deployment_event};
use crate::host::{AgentHostHandle, AgentRegistration, HostError};
use crate::model::deployment::{Deployment, DeploymentRecord, DeploymentState, Strategy};
use crate::model::{AgentName, Manifest};
use crate::sandbox::{AgentInstanceIdentity, AgentModule, raise_default_limits};
use crate::store::{StoreChange, VersionRecord};

/// How long a deployment may wait for its compilation and its trial start.
const COMPILE_TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// How long a request that prefers an asynchronous response waits, so that most invalid modules still get an immediate error.
const ASYNC_WAIT: Duration = Duration::from_secs(3);

/// A request to deploy a new agent, or the next version of an existing one.
#[derive(Debug)]
pub(crate) struct DeployRequest {
    pub(crate) tenant_id: TenantId,
    pub(crate) name: AgentName,
    /// The module's bytes.
    pub(crate) code: Vec<u8>,
    pub(crate) manifest: Manifest,
    pub(crate) strategy: Strategy,
    /// A deployer's signature, as 128 hex digits.
    pub(crate) signature: Option<String>,
    /// The principal that requested the deployment.
    pub(crate) by: String,
    /// Cancelled when the request ends. A module that is still queued at that point is not compiled.
    pub(crate) request_ended: CancellationToken,
    /// The maximum time that the module may wait to be compiled.
    pub(crate) time_max: Duration,
    pub(crate) allow_state_loss: bool,
    /// Whether the client polls the deployment instead of waiting for the compilation.
    pub(crate) prefers_async: bool,
    /// The version from which the module or a part of the manifest was taken.
    pub(crate) base_version: Option<u32>,
}

/// A version whose module has not been compiled yet.
struct PendingVersion {
    record: DeploymentRecord,
    manifest: Manifest,
    code_bytes: u64,
    signer: Option<String>,
}

impl DeploymentService {
    /// Deploys an agent, or the next version of one. The returned deployment may still be in progress. The
    /// caller MUST await this call to completion, even if its client has disconnected.
    ///
    /// # Errors
    /// Fails if the module, the manifest or the signature is rejected, or if another deployment of the agent
    /// is in progress. Nothing is changed in that case.
    pub(crate) async fn deploy(&self, request: DeployRequest) -> Result<Deployment, HostError> {
        let host = self.0.host.clone();
        let signer = check::validate_request(&host, &self.0.tools, &request)?;
        let record = DeploymentRecord {
            id: Uuid::new_v4(),
            tenant_id: request.tenant_id,
            agent_id: AgentId::random(),
            agent: request.name.clone(),
            version: 1,
            former: None,
            strategy: request.strategy.clone(),
            state: DeploymentState::Validating,
            stage: 0,
            totals: None,
            problem: None,
            by: request.by.clone(),
            began_at: host.clock().now(),
            ended_at: None,
            allow_state_loss: request.allow_state_loss,
        };
        let id = record.id;
        self.registry().begin(record.clone())?;
        let deadline = Instant::now() + request.time_max;
        let admitted = Box::pin(self.admit(&host, record, request, signer)).await;
        match admitted.inspect_err(|_| self.registry().remove(id))? {
            Some(record) => timeout_at(deadline, self.start_and_wait(&host, record))
                .await
                .unwrap_or_else(|_| self.get_or_error(id)),
            None => self.get_or_error(id),
        }
    }

    /// Returns `None` if the compilation continues in the background.
    async fn admit(
        &self,
        host: &AgentHostHandle,
        mut record: DeploymentRecord,
        mut request: DeployRequest,
        signer: Option<String>,
    ) -> Result<Option<DeploymentRecord>, HostError> {
        let mut deadline = Instant::now() + request.time_max;
        // A signed manifest grants exactly the limits that it states.
        if signer.is_none() {
            raise_default_limits(&request.code, &mut request.manifest.resources);
        }
        self.prepare(host, &mut record, &mut request)?;
        let DeployRequest { tenant_id, name, code, manifest, request_ended, time_max, prefers_async, .. } =
            request;
        let clock = Arc::clone(host.clock());
        let identity = AgentInstanceIdentity {
            id: record.agent_id,
            name,
            tenant_id,
            manifest: Arc::new(manifest.clone()),
            clock,
        };
        let pending = PendingVersion { record, manifest, code_bytes: code.len() as u64, signer };
        let permit = self
            .0
            .compilation_limiter
            .acquire(tenant_id, &request_ended, time_max)
            .await
            .ok_or(HostError::Busy)?;
        let compiler = host.clone();
        let mut compilation =
            Box::pin(
                async move { check::validate_and_store_module(&compiler, identity, code, permit).await },
            );
        if prefers_async {
            deadline = deadline.min(Instant::now() + ASYNC_WAIT);
        }
        if let Ok(module) = timeout_at(deadline, &mut compilation).await {
            return self.register_version(host, pending, module?).await.map(Some);
        }
        host.store().write(vec![StoreChange::Deployment(Box::new(pending.record.clone()))]).await?;
        self.finish_in_background(host.clone(), pending, compilation);
        Ok(None)
    }

    /// Assigns the version number that follows the agent's existing versions, and encrypts the manifest's
    /// secrets.
    fn prepare(
        &self,
        host: &AgentHostHandle,
        record: &mut DeploymentRecord,
        request: &mut DeployRequest,
    ) -> Result<(), HostError> {
        let present = host.agents().find(record.tenant_id, record.agent.as_str());
        if let Some(agent) = &present {
            check::ensure_first_instance(host, agent)?;
            let known = agent.record();
            let last = known.versions.iter().map(|kept| kept.version).max().unwrap_or(known.current);
            record.agent_id = known.id;
            record.version = last + 1;
            record.former = Some(known.current);
            self.registry().put(record.clone());
        }
        check::validate_instance_names(host, record, &request.manifest)?;
        if request.base_version.is_some_and(|base| Some(base) != record.former) {
            return Err(HostError::Failed(
                "another deployment has just changed the agent; try again".to_owned(),
            ));
        }
        let previous = present.map(|agent| agent.manifest());
        let sealed =
            self.0.tools.secrets().seal(record.tenant_id, &mut request.manifest, previous.as_deref());
        sealed.map_err(|problem| HostError::Manifest(vec![problem]))
    }

    fn finish_in_background(
        &self,
        host: AgentHostHandle,
        pending: PendingVersion,
        compilation: impl Future<Output = Result<AgentModule, HostError>> + Send + 'static,
    ) {
        let deployments = self.clone();
        let record = pending.record.clone();
        let halt = self.registry().get_or_create_halt_signal(record.id);
        self.0.tasks.spawn(async move {
            let late = |_| {
                Err(HostError::Failed(format!(
                    "compilation exceeded the limit of {} seconds",
                    COMPILE_TIME_MAX.as_secs()
                )))
            };
            let module = tokio::select! {
                compiled = timeout(COMPILE_TIME_MAX, compilation) => compiled.unwrap_or_else(late),
                reason = halt.requested() => Err(HostError::Failed(reason)),
                () = deployments.0.stop.cancelled() => return halt.end(),
            };
            match Box::pin(async { deployments.register_version(&host, pending, module?).await }).await {
                Ok(record) => drop(deployments.spawn_rollout(&host, record)),
                Err(error) => {
                    let state = if halt.reason().is_some() {
                        DeploymentState::RolledBack
                    } else {
                        DeploymentState::Failed
                    };
                    deployments.finish(
                        &host,
                        DeploymentRecord { state, problem: Some(error.to_string()), ..record },
                        None,
                    );
                    halt.end();
                }
            }
        });
    }

    /// Stores the version and adds it to its agent, creating the agent if necessary.
    async fn register_version(
        &self,
        host: &AgentHostHandle,
        pending: PendingVersion,
        module: AgentModule,
    ) -> Result<DeploymentRecord, HostError> {
        let PendingVersion { mut record, manifest, code_bytes, signer } = pending;
        let tenant_id = record.tenant_id;
        let name = record.agent.clone();
        let by = record.by.clone();
        let present = record
            .former
            .map(|_| host.agents().get(record.agent_id).ok_or(HostError::NoSuchAgent))
            .transpose()?;
        let version = VersionRecord {
            version: record.version,
            code_hash: module.code_hash(),
            code_bytes,
            manifest,
            deployed_at: record.began_at,
            deployed_by: by.clone(),
            signer,
            former: record.former,
        };
        record.state = DeploymentState::Running;
        let began =
            deployment_event(host, &record, BEGAN_EVENT_TYPE, version.version, Some(version.code_hash));
        let also = vec![StoreChange::Deployment(Box::new(record.clone())), began];
        match present {
            Some(agent) => agent.add_version(host, version, also).await?,
            None => {
                let id = record.agent_id;
                host.add(AgentRegistration { id, tenant_id, name, version, module, by }, also).await?;
            }
        }
        self.registry().put(record.clone());
        Ok(record)
    }
}
