//! Registers approvals on a Casper chain if their workflow asks for it.
//!
//! A deploy is on the line before it is sent, so another process sends the same deploy again and never a second one. Its result
//! comes only from the chain: from an event, or from the deploy's record. `calls` makes the contract's other calls the same way.

mod calls;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use async_trait::async_trait;
use bowline_projection::Term;
use bowline_store::{Lease, StoreError};
use bowline_types::{EventId, TenantId, Timestamp};
use bowline_ves::Hash;
use casper_types::Deploy;
use metrics::counter;
use serde_json::{Value, json};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use uuid::Uuid;

use super::Desk;
use super::recordings::creation_of;
use crate::casper::{Casper, ContractCall, Executed, Heard, Registrar, executed, hash_of};
use crate::instance::Instance;
use crate::metrics::SSE_PROCESSED;
use crate::record::{Action, Method, Roles};
use crate::refusal::Refusal;
use crate::registration::{Registration, Sent, Settled};
use crate::tables::{self, Due};

/// Approvals that are looked at in one go.
const DUE_AT_ONCE: usize = 200;
/// Approvals of one organization that a look asks the chain about, so that its flood does not delay the others'.
const TENANT_CALLS_MAX: usize = 20;
/// Time between two looks for approvals that are to be registered.
const POLL: Duration = Duration::from_secs(2);
/// Time until the chain is asked for a deploy again, without events and with them.
const ASK_POLLING: Duration = Duration::from_secs(5);
const ASK_LISTENING: Duration = Duration::from_secs(60);
/// How far the chain must be behind a deploy's end before it counts as too old: nodes are not at the same block.
const EXPIRY_MARGIN_MICROS: i64 = 300_000_000;

/// An approval or a recording, by its organization.
type ApprovalKey = (TenantId, Uuid);

/// A deploy that the chain has not settled.
#[derive(Debug, Clone, Copy)]
struct Pending {
    deploy: Hash,
    ask_at: Instant,
}

/// Registers approvals whenever no other process does.
#[derive(Debug)]
pub(crate) struct Registrations {
    desk: Desk,
    casper: Casper,
    registrar: Registrar,
    pending: HashMap<ApprovalKey, Pending>,
}

impl Registrations {
    /// Registers by that registrar, over that chain.
    pub(crate) fn new(desk: Desk, casper: Casper, registrar: Registrar) -> Self {
        Self { desk, casper, registrar, pending: HashMap::new() }
    }

    /// Takes the next action for each approval with an open registration.
    async fn look(&mut self) -> Result<(), Refusal> {
        let (mut seen, mut after, mut failure) = (HashSet::new(), Due::BEGINNING, None);
        let mut calls_for: HashMap<TenantId, usize> = HashMap::new();
        loop {
            let now = self.desk.now();
            let due = tables::due(&self.desk.0.engine, true, now, after, DUE_AT_ONCE).await?;
            let is_last = due.len() < DUE_AT_ONCE;
            for one in due {
                let key = (one.tenant_id, one.id);
                after = one;
                seen.insert(key);
                if self.pending.get(&key).is_some_and(|pending| pending.ask_at > Instant::now()) {
                    continue;
                }
                let for_tenant = calls_for.entry(key.0).or_default();
                if *for_tenant >= TENANT_CALLS_MAX {
                    continue;
                }
                *for_tenant += 1;
                match self.tend(key).await {
                    Ok(Some(pending)) => {
                        self.pending.insert(key, pending);
                    }
                    Ok(None) => {
                        self.pending.remove(&key);
                    }
                    // The others would not fare better.
                    Err(refusal) if refusal.status() == 503 => return Err(refusal),
                    Err(refusal) => {
                        self.pending.insert(key, Pending::new(Hash::ZERO, ASK_LISTENING));
                        failure = Some(refusal);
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

    /// Takes the next action for an approval; returns the deploy that then waits for the chain, if any.
    async fn tend(&self, (tenant_id, id): ApprovalKey) -> Result<Option<Pending>, Refusal> {
        let Some(instance) = self.desk.at_head::<Instance>(tenant_id, id).await? else {
            return Box::pin(self.tend_recording(tenant_id, id)).await;
        };
        if instance.register_at().is_none_or(|at| at > self.desk.now()) {
            return Ok(None);
        }
        if let Some((registration, number)) = instance.to_confirm() {
            self.look_again(tenant_id, &instance, registration, number).await?;
            return Ok(None);
        }
        let Some(sent) = instance.on_its_way() else { return self.send(tenant_id, &instance).await };
        if self.ask(tenant_id, &instance, sent).await? {
            return Ok(None);
        }
        Ok(Some(self.waits(sent.transaction)))
    }

    fn waits(&self, deploy: Hash) -> Pending {
        Pending::new(deploy, if self.casper.is_connected() { ASK_LISTENING } else { ASK_POLLING })
    }

    /// Writes that an approval goes to the chain, and sends it.
    async fn send(&self, tenant_id: TenantId, instance: &Instance) -> Result<Option<Pending>, Refusal> {
        // The workflow may have been imported, or published by a release that recorded no templates.
        Box::pin(self.desk.plan_template(tenant_id, instance.workflow_id, &instance.definition)).await?;
        let fingerprint = instance.fingerprint();
        let (deploy, sent) = self.prepare(&creation_of(instance, fingerprint), None, fingerprint)?;
        let tries = instance.registration.as_ref().map_or(0, |registration| registration.tries);
        if !self.note(tenant_id, instance, &format!("send/{tries}"), Action::Send(sent)).await? {
            return Ok(None);
        }
        Ok(Some(self.submit(&deploy).await))
    }

    /// A new deploy, and what must be on the line before it is submitted.
    fn prepare(
        &self,
        call: &ContractCall,
        number: Option<&str>,
        fingerprint: Hash,
    ) -> Result<(Deploy, Sent), Refusal> {
        // The chain counts milliseconds.
        let made_at = Timestamp::from_micros(self.desk.now().micros() / 1_000 * 1_000);
        let deploy = self.deploy(call, number, made_at)?;
        let transaction = hash_of(&deploy);
        let chain = self.registrar.chain().to_owned();
        let expires_at = Registrar::expires_at(made_at);
        Ok((deploy, Sent { chain, transaction, fingerprint, made_at, expires_at }))
    }

    async fn submit(&self, deploy: &Deploy) -> Pending {
        let transaction = hash_of(deploy);
        match self.casper.send(deploy).await {
            Ok(()) => self.waits(transaction),
            Err(error) => {
                tracing::warn!(component = "approvals", %transaction, %error, "Registration is sent again later");
                Pending::new(transaction, ASK_POLLING)
            }
        }
    }

    fn deploy(
        &self,
        call: &ContractCall,
        number: Option<&str>,
        made_at: Timestamp,
    ) -> Result<Deploy, Refusal> {
        let made = self.registrar.deploy(call, number, made_at);
        made.map_err(|problem| Refusal::new(500, "SIGNING_UNAVAILABLE", problem))
    }

    /// Writes the result of an approval's deploy, if there is one; returns whether it is settled.
    async fn ask(&self, tenant_id: TenantId, instance: &Instance, sent: &Sent) -> Result<bool, Refusal> {
        let call = creation_of(instance, sent.fingerprint);
        let Some(settled) = self.result_of(sent, &call, None).await? else { return Ok(false) };
        self.settle(tenant_id, instance, sent, settled).await?;
        Ok(true)
    }

    /// Asks the chain for a deploy's result, and sends the deploy again if the chain does not know it.
    async fn result_of(
        &self,
        sent: &Sent,
        call: &ContractCall,
        number: Option<&str>,
    ) -> Result<Option<Settled>, Refusal> {
        let now = self.desk.now();
        let ends_at = Timestamp::from_micros(sent.expires_at.micros().saturating_add(EXPIRY_MARGIN_MICROS));
        // Before the deploy is asked for: a block that takes it can't come in between.
        let is_over = now > ends_at && self.casper.time().await? > ends_at;
        let found = self.found(sent).await?;
        let info = &found["execution_info"];
        let block = info["block_hash"].as_str().and_then(|hash| Hash::parse_hex(hash).ok());
        if let Some(block) = block.filter(|_| !info["execution_result"].is_null()) {
            return read(call, block, &info["execution_result"].to_string()).map(Some);
        }
        if is_over {
            return Ok(Some(Settled::Expired));
        }
        if found.is_null() && now < sent.expires_at {
            let again = self.deploy(call, number, sent.made_at)?;
            if hash_of(&again) == sent.transaction {
                self.casper.send(&again).await?;
            } else {
                let deploy = sent.transaction;
                tracing::warn!(
                    component = "approvals",
                    %deploy,
                    "Registration can't be sent again with another key, contract or price; a new one follows when it is too old"
                );
            }
        }
        Ok(None)
    }

    /// Writes whether a registration is still there. It is lost only if neither the contract has it nor the chain its deploy: a node
    /// may have forgotten old deploys, and a second registration costs money.
    async fn look_again(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
        Registration { sent, settled, .. }: &Registration,
        number: &str,
    ) -> Result<(), Refusal> {
        let registered = [instance.workflow_hash.as_bytes().as_slice(), sent.fingerprint.as_bytes()].concat();
        let is_there = match self.casper.contract() {
            Some(contract) => self.casper.has_record_of(&contract, number, &registered).await?,
            None => true,
        };
        let is_lost = !is_there && self.found(sent).await?["execution_info"].is_null();
        let before = settled.as_ref().map(|(settled, _)| settled.clone());
        let settled = before.filter(|_| !is_lost).unwrap_or(Settled::Lost);
        let action = Action::Settle { transaction: sent.transaction, settled };
        let name = format!("settle/{}/again", sent.transaction);
        self.note(tenant_id, instance, &name, action).await.map(drop)
    }

    /// The chain's record of a deploy; null if the chain does not know it.
    async fn found(&self, sent: &Sent) -> Result<Value, Refusal> {
        let asked = json!({ "deploy_hash": sent.transaction.to_string() });
        match self.casper.read("info_get_deploy", asked).await {
            Ok(found) => Ok(found),
            Err(error) if error.is_not_there() => Ok(Value::Null),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes a deploy's result from an event if an approval waits for it.
    async fn hear(&mut self, deploy: Hash, block: Hash, result: &str) {
        let waits = self.pending.iter().find(|(_, pending)| pending.deploy == deploy);
        let Some(key) = waits.map(|(key, _)| *key) else { return };
        match self.take(key, deploy, block, result).await {
            Ok(()) => {
                counter!(SSE_PROCESSED).increment(1);
                self.pending.remove(&key);
            }
            Err(refusal) => {
                let problem = refusal.message();
                tracing::warn!(component = "approvals", %deploy, problem, "Event was not applied; querying the chain");
                self.pending.insert(key, Pending::new(deploy, ASK_POLLING));
            }
        }
    }

    async fn take(
        &self,
        (tenant_id, id): ApprovalKey,
        deploy: Hash,
        block: Hash,
        result: &str,
    ) -> Result<(), Refusal> {
        let Some(instance) = self.desk.at_head::<Instance>(tenant_id, id).await? else {
            return Box::pin(self.take_recorded((tenant_id, id), deploy, block, result)).await;
        };
        match instance.on_its_way().filter(|sent| sent.transaction == deploy) {
            Some(sent) => {
                let settled = read(&creation_of(&instance, sent.fingerprint), block, result)?;
                self.settle(tenant_id, &instance, sent, settled).await
            }
            None => Ok(()),
        }
    }

    async fn settle(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
        sent: &Sent,
        settled: Settled,
    ) -> Result<(), Refusal> {
        let transaction = sent.transaction;
        if let Settled::Registered { number: Some(number), .. } = &settled {
            Box::pin(self.desk.plan_approved(tenant_id, instance.id, transaction, number)).await?;
        }
        let action = Action::Settle { transaction, settled };
        // If something else came between, the chain is asked again.
        self.note(tenant_id, instance, &format!("settle/{transaction}"), action).await.map(drop)
    }

    async fn note(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
        name: &str,
        action: Action,
    ) -> Result<bool, Refusal> {
        let node = self.desk.node(tenant_id, Method::Node, "the node".to_owned(), Roles::new());
        let event_id = EventId::new(Uuid::new_v5(&instance.id, name.as_bytes()));
        self.desk.note(&node, instance, event_id, action).await
    }
}

impl Pending {
    fn new(deploy: Hash, pause: Duration) -> Self {
        Self { deploy, ask_at: Instant::now() + pause }
    }
}

/// The outcome of a call, from its deploy's result.
fn read(call: &ContractCall, block: Hash, result: &str) -> Result<Settled, Refusal> {
    match executed(result, call) {
        Ok(Executed::Done { number }) => Ok(Settled::Registered { block, number }),
        Ok(Executed::Failed { problem }) => Ok(Settled::Refused { block, problem }),
        Err(error) => {
            Err(Refusal::new(502, "CHAIN_REFUSED", format!("the deploy's result can't be read: {error}")))
        }
    }
}

#[async_trait]
impl Term for Registrations {
    async fn lead(&mut self, _: &Lease) {
        let mut events = self.casper.heard();
        loop {
            if let Err(refusal) = self.look().await {
                let problem = refusal.message();
                tracing::warn!(component = "approvals", problem, "Registrations fell back, retrying");
            }
            let until = Instant::now() + POLL;
            while let Ok(heard) = tokio::time::timeout_at(until, events.recv()).await {
                match heard {
                    Ok(Heard::Processed { deploy, block, result }) => self.hear(deploy, block, &result).await,
                    // An event may have been missed, so ask for every pending deploy now.
                    Ok(Heard::Opened) | Err(RecvError::Lagged(_)) => {
                        self.pending.values_mut().for_each(|pending| pending.ask_at = Instant::now());
                    }
                    Err(RecvError::Closed) => return,
                }
            }
        }
    }

    fn failed(&mut self, error: &StoreError) {
        if !error.is_known_absence() {
            tracing::warn!(component = "approvals", %error, "Failed to acquire the lease for registrations");
        }
    }
}
