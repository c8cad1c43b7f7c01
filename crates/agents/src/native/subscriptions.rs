//! Keeps event subscriptions equal to the `events` of the deployed manifests.
//!
//! It reconciles before a deployment or removal is acknowledged, and on a timer for rollouts, rollbacks and restarts.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bowline_causation::Automation;
use bowline_runtime::Shutdown;
use bowline_types::{AgentId, TenantId};
use tokio::sync::Mutex;

use crate::host::instances::first_of;
use crate::host::{Agent, Host};

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Subscriber {
    automation: OnceLock<Automation>,
    /// Another member holds the event log, so this database has no subscriptions.
    is_suspended: AtomicBool,
    applied: Mutex<HashMap<AgentId, (TenantId, Selection)>>,
}

#[derive(Debug, Default, PartialEq)]
struct Selection {
    patterns: Vec<String>,
    is_node_only: bool,
}

impl Subscriber {
    pub(crate) fn connect(&self, automation: Automation) {
        self.automation.get_or_init(|| automation);
    }

    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.store(is_suspended, Ordering::Relaxed);
    }

    pub(crate) async fn run(&self, host: &Host, shutdown: Shutdown) -> Result<(), Infallible> {
        while !shutdown.has_begun() {
            let round = async {
                self.reconcile_all(host).await;
                tokio::time::sleep(INTERVAL).await;
            };
            tokio::select! { () = round => {}, () = shutdown.begun() => {} }
        }
        Ok(())
    }

    /// Applies the agent's current manifest. Of several instances, only the first receives events.
    pub(crate) async fn reconcile(&self, host: &Host, agent: &Agent) -> Result<(), String> {
        let mut applied = self.applied.lock().await;
        let (tenant_id, id, manifest) = (agent.tenant_id(), agent.id(), agent.manifest());
        let selection = match self.is_suspended.load(Ordering::Relaxed) {
            true => Selection::default(),
            false => {
                Selection { patterns: manifest.events.clone(), is_node_only: manifest.signed_by.is_some() }
            }
        };
        if applied.get(&id).map_or(!manifest.events.is_empty(), |(_, known)| *known != selection)
            && first_of(host.agents(), agent).is_none()
        {
            self.set(tenant_id, (id, agent.name().as_str()), &selection).await?;
            applied.insert(id, (tenant_id, selection));
        }
        Ok(())
    }

    pub(crate) async fn reconcile_all(&self, host: &Host) {
        for agent in host.agents().of_tenant(None) {
            self.reconcile(host, &agent).await.unwrap_or_else(|problem| report(agent.id(), &problem));
        }
        self.unsubscribe_removed(host).await;
    }

    /// Ends the subscriptions of agents that no longer exist. The timer retries a failure.
    pub(crate) async fn unsubscribe_removed(&self, host: &Host) {
        let mut applied = self.applied.lock().await;
        let removed: Vec<_> = applied.extract_if(|id, _| host.agents().get(*id).is_none()).collect();
        for (id, (tenant_id, selection)) in removed {
            if let Err(problem) = self.set(tenant_id, (id, ""), &Selection::default()).await {
                report(id, &problem);
                applied.insert(id, (tenant_id, selection));
            }
        }
    }

    async fn set(
        &self,
        tenant_id: TenantId,
        agent: (AgentId, &str),
        selection: &Selection,
    ) -> Result<(), String> {
        let provider = self.automation.get().and_then(Automation::subscriptions);
        provider
            .ok_or("this build has no triggers")?
            .set(tenant_id, agent, &selection.patterns, selection.is_node_only)
            .await
    }
}

fn report(agent_id: AgentId, problem: &str) {
    tracing::warn!(component = "agents", %agent_id, problem, "Cannot update an event subscription, retrying");
}
