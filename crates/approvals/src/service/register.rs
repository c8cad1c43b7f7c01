//! Registers approvals on a Casper chain if their workflow requires it.
//!
//! A deploy is recorded in the event log before it is sent, so a process that takes over resends the same deploy
//! instead of creating a second one. Its result comes only from the chain: from the event stream, or by querying the
//! deploy. `calls` makes the contract's other calls in the same way.

mod calls;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use bowline_projection::LeaderTask;
use bowline_runtime::async_trait;
use bowline_store::{Lease, StoreError};
use bowline_types::{EventId, TenantId, Timestamp};
use bowline_ves::Hash;
use casper_types::Deploy;
use metrics::counter;
use serde_json::{Value, json};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use uuid::Uuid;

use super::ApprovalService;
use super::recordings::create_record_call;
use crate::api_error::ApprovalApiError;
use crate::casper::{
    ApprovalCasperClient, ContractCall, DeployOutcome, RegistrationDeployBuilder, SidecarNotification,
    deploy_hash, parse_deploy_outcome,
};
use crate::instance::Instance;
use crate::metrics::SSE_PROCESSED;
use crate::record::{Action, Method, Roles};
use crate::registration::{Registration, Sent, Settled};
use crate::tables::{self, DueApproval};

/// The page size for reading due registrations.
const DUE_PAGE_SIZE: usize = 200;
/// The maximum number of one organization's approvals processed per poll, so that its backlog does not delay other
/// organizations.
const TENANT_CALLS_MAX: usize = 20;
/// The interval between polls for due registrations.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between queries for a pending deploy. `QUERY_INTERVAL_STREAMING` applies instead while the event stream is
/// connected.
const QUERY_INTERVAL_POLLING: Duration = Duration::from_secs(5);
const QUERY_INTERVAL_STREAMING: Duration = Duration::from_secs(60);
/// How far the chain's time must be past a deploy's expiry before the deploy counts as expired. Nodes are not all at
/// the same block.
const EXPIRY_MARGIN_MICROS: i64 = 300_000_000;

/// The organization and the ID of an approval or a recording.
type ApprovalKey = (TenantId, Uuid);

/// A deploy whose result is not known yet, and when to query it next.
#[derive(Debug, Clone, Copy)]
struct PendingCasperDeploy {
    deploy: Hash,
    next_query_at: Instant,
}

/// The background task that registers approvals. A lease keeps it to one process at a time.
#[derive(Debug)]
pub(crate) struct CasperRegistrationTask {
    service: ApprovalService,
    casper: ApprovalCasperClient,
    registrar: RegistrationDeployBuilder,
    pending: HashMap<ApprovalKey, PendingCasperDeploy>,
}

impl CasperRegistrationTask {
    pub(crate) fn new(
        service: ApprovalService,
        casper: ApprovalCasperClient,
        registrar: RegistrationDeployBuilder,
    ) -> Self {
        Self { service, casper, registrar, pending: HashMap::new() }
    }

    /// Polls for due registrations and recordings, and takes the next step for each.
    async fn poll_due(&mut self) -> Result<(), ApprovalApiError> {
        let mut seen = HashSet::new();
        let mut after = DueApproval::BEGINNING;
        let mut failure = None;
        let mut calls_for: HashMap<TenantId, usize> = HashMap::new();
        loop {
            let now = self.service.now();
            let due = tables::due_approvals(&self.service.0.engine, true, now, after, DUE_PAGE_SIZE).await?;
            let is_last = due.len() < DUE_PAGE_SIZE;
            for one in due {
                let key = (one.tenant_id, one.id);
                after = one;
                seen.insert(key);
                if self.pending.get(&key).is_some_and(|pending| pending.next_query_at > Instant::now()) {
                    continue;
                }
                let for_tenant = calls_for.entry(key.0).or_default();
                if *for_tenant >= TENANT_CALLS_MAX {
                    continue;
                }
                *for_tenant += 1;
                match self.advance_registration(key).await {
                    Ok(Some(pending)) => {
                        self.pending.insert(key, pending);
                    }
                    Ok(None) => {
                        self.pending.remove(&key);
                    }
                    // The store or the chain is unavailable, so the remaining approvals would fail too.
                    Err(error) if error.status() == 503 => return Err(error),
                    Err(error) => {
                        self.pending
                            .insert(key, PendingCasperDeploy::new(Hash::ZERO, QUERY_INTERVAL_STREAMING));
                        failure = Some(error);
                    }
                }
            }
            if is_last {
                break;
            }
        }
        self.pending.retain(|key, _| seen.contains(key));
        failure.map_or(Ok(()), Err)
    }

    /// Takes the next step for an approval or a recording. Returns the deploy that is then pending, if any.
    async fn advance_registration(
        &self,
        (tenant_id, id): ApprovalKey,
    ) -> Result<Option<PendingCasperDeploy>, ApprovalApiError> {
        let Some(instance) = self.service.load_current::<Instance>(tenant_id, id).await? else {
            return Box::pin(self.advance_recording(tenant_id, id)).await;
        };
        if instance.register_at().is_none_or(|at| at > self.service.now()) {
            return Ok(None);
        }
        if let Some((registration, number)) = instance.to_confirm() {
            self.recheck_registration(tenant_id, &instance, registration, number).await?;
            return Ok(None);
        }
        let Some(sent) = instance.on_its_way() else {
            return self.send_registration(tenant_id, &instance).await;
        };
        if self.poll_deploy(tenant_id, &instance, sent).await? {
            return Ok(None);
        }
        Ok(Some(self.pending_deploy(sent.transaction)))
    }

    fn pending_deploy(&self, deploy: Hash) -> PendingCasperDeploy {
        PendingCasperDeploy::new(
            deploy,
            if self.casper.is_connected() { QUERY_INTERVAL_STREAMING } else { QUERY_INTERVAL_POLLING },
        )
    }

    /// Records a new registration deploy in the event log, and then submits it.
    async fn send_registration(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
    ) -> Result<Option<PendingCasperDeploy>, ApprovalApiError> {
        // The workflow may have been imported, or published by a release that recorded no templates.
        Box::pin(self.service.plan_template_recording(tenant_id, instance.workflow_id, &instance.definition))
            .await?;
        let fingerprint = instance.fingerprint();
        let (deploy, sent) =
            self.prepare_deploy(&create_record_call(instance, fingerprint), None, fingerprint)?;
        let tries = instance.registration.as_ref().map_or(0, |registration| registration.tries);
        if !self.write_node_action(tenant_id, instance, &format!("send/{tries}"), Action::Send(sent)).await? {
            return Ok(None);
        }
        Ok(Some(self.submit(&deploy).await))
    }

    /// Builds a new deploy, and the record that must be in the event log before the deploy is submitted.
    fn prepare_deploy(
        &self,
        call: &ContractCall,
        number: Option<&str>,
        fingerprint: Hash,
    ) -> Result<(Deploy, Sent), ApprovalApiError> {
        // Casper timestamps have millisecond precision.
        let created_at = Timestamp::from_micros(self.service.now().micros() / 1_000 * 1_000);
        let deploy = self.build_deploy(call, number, created_at)?;
        let transaction = deploy_hash(&deploy);
        let chain = self.registrar.chain().to_owned();
        let expires_at = RegistrationDeployBuilder::expires_at(created_at);
        Ok((deploy, Sent { chain, transaction, fingerprint, made_at: created_at, expires_at }))
    }

    async fn submit(&self, deploy: &Deploy) -> PendingCasperDeploy {
        let transaction = deploy_hash(deploy);
        match self.casper.submit_deploy(deploy).await {
            Ok(()) => self.pending_deploy(transaction),
            Err(error) => {
                tracing::warn!(component = "approvals", %transaction, %error, "Registration will be resent later");
                PendingCasperDeploy::new(transaction, QUERY_INTERVAL_POLLING)
            }
        }
    }

    fn build_deploy(
        &self,
        call: &ContractCall,
        number: Option<&str>,
        created_at: Timestamp,
    ) -> Result<Deploy, ApprovalApiError> {
        let result = self.registrar.deploy(call, number, created_at);
        result.map_err(|problem| ApprovalApiError::new(500, "SIGNING_UNAVAILABLE", problem))
    }

    /// Queries an approval's deploy and records its result, if it has one. Returns whether the deploy is settled.
    async fn poll_deploy(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
        sent: &Sent,
    ) -> Result<bool, ApprovalApiError> {
        let call = create_record_call(instance, sent.fingerprint);
        let Some(settled) = self.query_deploy_result(sent, &call, None).await? else { return Ok(false) };
        self.record_settlement(tenant_id, instance, sent, settled).await?;
        Ok(true)
    }

    /// Queries the chain for a deploy's result, and resends the deploy if the chain does not know it. Returns `None`
    /// while it is pending.
    async fn query_deploy_result(
        &self,
        sent: &Sent,
        call: &ContractCall,
        number: Option<&str>,
    ) -> Result<Option<Settled>, ApprovalApiError> {
        let now = self.service.now();
        let ends_at = Timestamp::from_micros(sent.expires_at.micros().saturating_add(EXPIRY_MARGIN_MICROS));
        // Read the chain's time before querying the deploy. In the other order, a block could include the deploy
        // between the two reads, and it would wrongly count as expired.
        let is_over = now > ends_at && self.casper.latest_block_time().await? > ends_at;
        let found = self.fetch_deploy(sent).await?;
        let info = &found["execution_info"];
        let block = info["block_hash"].as_str().and_then(|hash| Hash::parse_hex(hash).ok());
        if let Some(block) = block
            && !info["execution_result"].is_null()
        {
            return parse_execution_result(call, block, &info["execution_result"].to_string()).map(Some);
        }
        if is_over {
            return Ok(Some(Settled::Expired));
        }
        if found.is_null() && now < sent.expires_at {
            let again = self.build_deploy(call, number, sent.made_at)?;
            if deploy_hash(&again) == sent.transaction {
                self.casper.submit_deploy(&again).await?;
            } else {
                let deploy = sent.transaction;
                tracing::warn!(
                    component = "approvals",
                    %deploy,
                    "Registration cannot be resent because the key, contract or price changed; a new deploy follows when it expires"
                );
            }
        }
        Ok(None)
    }

    /// Checks that a registration is still on the chain, and records the result.
    ///
    /// It counts as lost only if the contract lacks the record and the chain has no execution of the deploy. A node may
    /// have pruned old deploys, and a second registration costs money.
    async fn recheck_registration(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
        Registration { sent, settled, .. }: &Registration,
        number: &str,
    ) -> Result<(), ApprovalApiError> {
        let registered = [instance.workflow_hash.as_bytes().as_slice(), sent.fingerprint.as_bytes()].concat();
        let is_there = match self.casper.contract() {
            Some(contract) => self.casper.has_record_of(&contract, number, &registered).await?,
            None => true,
        };
        let is_lost = !is_there && self.fetch_deploy(sent).await?["execution_info"].is_null();
        let before = settled.as_ref().map(|(settled, _)| settled.clone());
        let settled = if is_lost { Settled::Lost } else { before.unwrap_or(Settled::Lost) };
        let action = Action::Settle { transaction: sent.transaction, settled };
        let name = format!("settle/{}/again", sent.transaction);
        self.write_node_action(tenant_id, instance, &name, action).await.map(drop)
    }

    /// Fetches a deploy from the chain. Returns JSON null if the chain does not know it.
    async fn fetch_deploy(&self, sent: &Sent) -> Result<Value, ApprovalApiError> {
        let params = json!({ "deploy_hash": sent.transaction.to_string() });
        match self.casper.read("info_get_deploy", params).await {
            Ok(found) => Ok(found),
            Err(error) if error.is_not_found() => Ok(Value::Null),
            Err(error) => Err(error.into()),
        }
    }

    /// Records a deploy's result from the event stream, if an approval or a recording is waiting for it.
    async fn handle_deploy_event(&mut self, deploy: Hash, block: Hash, result: &str) {
        let waits = self.pending.iter().find(|(_, pending)| pending.deploy == deploy);
        let Some(key) = waits.map(|(key, _)| *key) else { return };
        match self.apply_deploy_result(key, deploy, block, result).await {
            Ok(()) => {
                counter!(SSE_PROCESSED).increment(1);
                self.pending.remove(&key);
            }
            Err(error) => {
                let problem = error.message();
                tracing::warn!(component = "approvals", %deploy, problem, "Event was not applied; querying the chain");
                self.pending.insert(key, PendingCasperDeploy::new(deploy, QUERY_INTERVAL_POLLING));
            }
        }
    }

    async fn apply_deploy_result(
        &self,
        (tenant_id, id): ApprovalKey,
        deploy: Hash,
        block: Hash,
        result: &str,
    ) -> Result<(), ApprovalApiError> {
        let Some(instance) = self.service.load_current::<Instance>(tenant_id, id).await? else {
            return Box::pin(self.apply_recording_result((tenant_id, id), deploy, block, result)).await;
        };
        match instance.on_its_way().filter(|sent| sent.transaction == deploy) {
            Some(sent) => {
                let settled =
                    parse_execution_result(&create_record_call(&instance, sent.fingerprint), block, result)?;
                self.record_settlement(tenant_id, &instance, sent, settled).await
            }
            None => Ok(()),
        }
    }

    async fn record_settlement(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
        sent: &Sent,
        settled: Settled,
    ) -> Result<(), ApprovalApiError> {
        let transaction = sent.transaction;
        if let Settled::Registered { number: Some(number), .. } = &settled {
            Box::pin(self.service.plan_approved_recording(tenant_id, instance.id, transaction, number))
                .await?;
        }
        let action = Action::Settle { transaction, settled };
        // If a concurrent event came first, a later poll queries the chain again.
        self.write_node_action(tenant_id, instance, &format!("settle/{transaction}"), action).await.map(drop)
    }

    async fn write_node_action(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
        name: &str,
        action: Action,
    ) -> Result<bool, ApprovalApiError> {
        let node = self.service.node_caller(tenant_id, Method::Node, "the node".to_owned(), Roles::new());
        let event_id = EventId::new(Uuid::new_v5(&instance.id, name.as_bytes()));
        self.service.write_node_action(&node, instance, event_id, action).await
    }
}

impl PendingCasperDeploy {
    fn new(deploy: Hash, delay: Duration) -> Self {
        Self { deploy, next_query_at: Instant::now() + delay }
    }
}

/// Parses a deploy's execution result into the outcome of its call.
fn parse_execution_result(
    call: &ContractCall,
    block: Hash,
    result: &str,
) -> Result<Settled, ApprovalApiError> {
    match parse_deploy_outcome(result, call) {
        Ok(DeployOutcome::Done { number }) => Ok(Settled::Registered { block, number }),
        Ok(DeployOutcome::Failed { problem }) => Ok(Settled::Refused { block, problem }),
        Err(error) => Err(ApprovalApiError::new(
            502,
            "CHAIN_REFUSED",
            format!("the deploy's result can't be read: {error}"),
        )),
    }
}

#[async_trait]
impl LeaderTask for CasperRegistrationTask {
    async fn lead(&mut self, _: &Lease) {
        let mut events = self.casper.subscribe();
        loop {
            if let Err(error) = self.poll_due().await {
                let problem = error.message();
                tracing::warn!(
                    component = "approvals",
                    problem,
                    "Failed to process Casper registrations, retrying"
                );
            }
            let until = Instant::now() + POLL_INTERVAL;
            while let Ok(notification) = tokio::time::timeout_at(until, events.recv()).await {
                match notification {
                    Ok(SidecarNotification::Processed { deploy, block, result }) => {
                        self.handle_deploy_event(deploy, block, &result).await
                    }
                    // An event may have been missed, so query every pending deploy at the next poll.
                    Ok(SidecarNotification::Opened) | Err(RecvError::Lagged(_)) => {
                        self.pending.values_mut().for_each(|pending| pending.next_query_at = Instant::now());
                    }
                    Err(RecvError::Closed) => return,
                }
            }
        }
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        if !error.is_known_outage() {
            tracing::warn!(component = "approvals", %error, "Failed to acquire the lease for registrations");
        }
    }
}
