//! The test fixture for approvals: an organization with an event log, people and a purchase workflow.
//!
//! The projector runs in the background. Tests do not need to wait for it before reading a single approval.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bowline_approvals::{
    Action, ApprovalApiError, ApprovalService, ApprovalsProjection, Caller, Config, Definition, Instance,
    NewApprovalInstance, NewPerson, Workflow,
};
use bowline_conformance::TestDatabase;
use bowline_conformance::events::{at, signer};
use bowline_event_log::{EventLogDependencies, EventLogService};
use bowline_projection::{Projector, ProjectorSettings};
use bowline_runtime::{Clock, ManualClock, ShutdownSignal, TaskSupervisor};
use bowline_store::EventLogStore;
use bowline_types::{AgentId, Secret, TenantId};
use bowline_ves::AgentPublicKey;
use serde_json::{Value, json};
use uuid::Uuid;

pub(crate) const PASSWORD: &str = "correct horse battery";

/// The ID of the purchase workflow's approved state.
pub(crate) const APPROVED: u8 = 10;
pub(crate) const REJECTED: u8 = 11;
pub(crate) const PENDING: u8 = 1;

/// An organization and its approvals.
pub(crate) struct ApprovalsFixture {
    pub(crate) service: ApprovalService,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) tenant_id: TenantId,
}

/// The purchase workflow. It needs two approvers, or one senior approver after an escalation.
pub(crate) fn purchase_workflow() -> Value {
    json!({
        "name": "Purchase",
        "states": [
            {"id": 0, "name": "Draft", "isInitial": true},
            {"id": 1, "name": "Pending", "escalateTo": 20},
            {"id": 10, "name": "Approved", "isTerminal": true},
            {"id": 11, "name": "Rejected", "isTerminal": true, "outcome": "rejected"},
            {"id": 20, "name": "Escalated"},
            {"id": 30, "name": "Cancelled", "isTerminal": true, "outcome": "cancelled"},
        ],
        "transitions": [
            {"fromState": 0, "toState": 1, "name": "Submit", "requiredRoles": ["REQUESTER"]},
            {"fromState": 1, "toState": 10, "name": "Approve", "requiredRoles": ["APPROVER"], "quorum": 2,
             "conditions": [{"field": "/amount", "op": "lte", "value": 1000}]},
            {"fromState": 1, "toState": 11, "name": "Reject", "requiredRoles": ["APPROVER"]},
            {"fromState": 20, "toState": 10, "name": "Approve", "requiredRoles": ["SENIOR"]},
            {"fromState": 20, "toState": 11, "name": "Reject", "requiredRoles": ["SENIOR"]},
            {"fromState": 1, "toState": 30, "name": "Cancel", "requiredRoles": ["REQUESTER"], "fourEyes": false},
        ],
    })
}

pub(crate) fn definition(value: Value) -> Definition {
    serde_json::from_value(value).unwrap()
}

/// Converts a template to its legacy stored form (commit 612256ba), in which every state without an outcome
/// is `approved`.
pub(crate) fn to_legacy_stored_form(mut template: Value) -> Value {
    for state in template["states"].as_array_mut().unwrap() {
        state.as_object_mut().unwrap().entry("outcome").or_insert(json!("approved"));
    }
    template
}

impl ApprovalsFixture {
    pub(crate) async fn new(database: &TestDatabase) -> Self {
        let store = database.open().await;
        let clock = Arc::new(ManualClock::at(at(0)));
        let desk = build_service(&store, &clock).await;
        let settings =
            ProjectorSettings { poll: Duration::from_millis(10), lease_ttl: Duration::from_secs(5) };
        let follower = ApprovalsProjection::new(store.engine()).with_outcome_events(desk.clone());
        let projector =
            Projector::new(follower, Arc::clone(&store), Arc::clone(&clock) as Arc<dyn Clock>, settings);
        tokio::spawn(projector.run(ShutdownSignal::new()));
        Self { service: desk, store, clock, tenant_id: TenantId::random() }
    }

    /// Creates a person and signs them in.
    pub(crate) async fn person(&self, name: &str, roles: &[&str]) -> Caller {
        self.person_with(name, roles, None).await.1
    }

    /// Like `person`, but also returns the ID and can register a key that only the person holds.
    pub(crate) async fn person_with(
        &self,
        name: &str,
        roles: &[&str],
        public_key: Option<AgentPublicKey>,
    ) -> (AgentId, Caller) {
        let new = NewPerson {
            login: name.to_owned(),
            name: name.to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            password: Some(PASSWORD.to_owned()),
            public_key,
        };
        let id = self.service.add_person(&self.service.operator(self.tenant_id), new).await.unwrap();
        (id, self.sign_in(name).await)
    }

    pub(crate) async fn sign_in(&self, name: &str) -> Caller {
        let here = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let signed_in = self.service.sign_in(self.tenant_id, name, PASSWORD, here).await.unwrap();
        self.service.authenticate_session(signed_in.token.reveal()).await.unwrap()
    }

    /// Publishes the purchase workflow. People with its roles must already exist.
    pub(crate) async fn publish(&self) -> Workflow {
        let admin = self.person("admin", &["ADMIN", "SENIOR"]).await;
        self.service.publish(&admin, None, definition(purchase_workflow())).await.unwrap()
    }

    /// Creates and submits a purchase request.
    pub(crate) async fn submit_purchase(&self, requester: &Caller, workflow: &Workflow) -> Instance {
        let new = NewApprovalInstance {
            workflow_id: workflow.id,
            title: "A printer".to_owned(),
            data: json!({ "amount": 700 }),
        };
        let draft = self.service.start(requester, new).await.unwrap();
        self.decide(requester, draft.id, PENDING).await.unwrap()
    }

    pub(crate) async fn decide(
        &self,
        who: &Caller,
        id: Uuid,
        to_state: u8,
    ) -> Result<Instance, ApprovalApiError> {
        self.service.act(who, id, Action::Transition { to_state, comment: None }).await
    }
}

/// Builds an approvals service on the store, as a separate process would.
pub(crate) async fn build_service(
    store: &Arc<dyn EventLogStore>,
    clock: &Arc<ManualClock>,
) -> ApprovalService {
    let signer = signer();
    let public_key = signer.key.public().to_bytes();
    store.register_sequencer_key(signer.sequencer_id, public_key, clock.now()).await.unwrap();
    let dependencies = EventLogDependencies {
        store: Arc::clone(store),
        signer,
        clock: Arc::clone(clock) as Arc<dyn Clock>,
        payloads: None,
    };
    let (service, line) = EventLogService::build(&bowline_event_log::Config::default(), dependencies);
    service.spawn(&TaskSupervisor::new(ShutdownSignal::new()));
    ApprovalService::new(
        line,
        &Secret::new("a secret of all processes"),
        Config { public_url: Some("https://ops.example".to_owned()), ..Config::default() },
    )
}
