//! Requests in an organization that changes: new workflow versions, new managers, people who leave, and deadlines.
//!
//! No task applies deadlines here, so every rule must hold at the moment of the write.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_approvals::{Action, AffiliationChange, Caller, Named, NewApprovalInstance, PersonChange};
use bowline_conformance::TestDatabase;
use bowline_conformance::events::at;
use bowline_types::AgentId;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::model::ModelTestRng;
use crate::rig::{APPROVED, ApprovalsFixture, PENDING, REJECTED, definition, purchase_workflow};
use crate::time::wait_for_projection;

const STEPS: usize = 1_500;
const DAY_SECS: i64 = 86_400;
const DRAFT: u8 = 0;
const BUDGET: u8 = 2;
const EXPIRED: u8 = 40;
/// The role of each person. The first is the requester, and the next two take turns as the manager.
const ROLES: [&str; 7] = ["REQUESTER", "STAFF", "STAFF", "FINANCE", "FINANCE", "FINANCE", "CFO"];

/// A workflow that needs the manager, and then either a quorum from finance or the CFO. Each stage has two
/// days.
fn template(quorum: usize) -> Value {
    json!({
        "name": "Access", "slaDays": 1, "escalationDays": 2,
        "states": [
            {"id": DRAFT, "name": "Draft", "isInitial": true},
            {"id": PENDING, "name": "Manager", "escalateTo": EXPIRED},
            {"id": BUDGET, "name": "Budget", "escalateTo": EXPIRED},
            {"id": APPROVED, "name": "Approved", "isTerminal": true},
            {"id": REJECTED, "name": "Rejected", "isTerminal": true},
            {"id": EXPIRED, "name": "Expired", "isTerminal": true, "outcome": "expired"},
        ],
        "transitions": [
            {"fromState": DRAFT, "toState": PENDING, "name": "Submit", "requiredRoles": ["REQUESTER"]},
            {"fromState": PENDING, "toState": BUDGET, "name": "Approve", "approvers": "manager"},
            {"fromState": PENDING, "toState": REJECTED, "name": "Reject", "approvers": "manager"},
            {"fromState": BUDGET, "toState": APPROVED, "name": "Approve", "requiredRoles": ["CFO"]},
            {"fromState": BUDGET, "toState": APPROVED, "name": "Approve", "requiredRoles": ["FINANCE"], "quorum": quorum},
        ],
    })
}

/// A model of the organization and its latest request. It calls no production code.
#[derive(Debug, Default)]
struct OrganizationModel {
    day: i64,
    /// The quorum of the published version; none while the workflow is retired.
    published: Option<usize>,
    manager: usize,
    deactivated: Option<usize>,
    quorum: usize,
    state: u8,
    entered: i64,
    stand_in: Option<usize>,
    votes: BTreeSet<usize>,
}

impl OrganizationModel {
    fn enter(&mut self, state: u8) {
        (self.state, self.entered, self.stand_in) = (state, self.day, None);
        self.votes.clear();
    }

    fn is_pending(&self) -> bool {
        [PENDING, BUDGET].contains(&self.state)
    }

    /// Applies a vote, or a reopening if `to` is the draft. The error names the rule that forbids it.
    fn step(&mut self, person: usize, to: u8) -> Result<(), &'static str> {
        if self.is_pending() && self.day >= self.entered + 2 {
            self.enter(EXPIRED);
            return Err("deadline");
        }
        match self.state {
            _ if self.deactivated == Some(person) => return Err("actor left"),
            DRAFT | REJECTED if person != 0 => return Err("not entitled"),
            DRAFT if self.published != Some(self.quorum) => return Err("old draft"),
            REJECTED if self.published != Some(self.quorum) => return Err("old rejection"),
            PENDING if person != self.stand_in.unwrap_or(self.manager) => return Err("not the manager"),
            BUDGET if person < 3 && self.stand_in != Some(person) => return Err("not entitled"),
            _ if to != REJECTED && self.deactivated == Some(0) => return Err("requester left"),
            _ => {}
        }
        if !self.votes.insert(person) {
            return Err("counted");
        }
        if self.state != BUDGET || ROLES[person] == "CFO" || self.votes.len() == self.quorum {
            self.enter(to);
        }
        Ok(())
    }
}

impl ApprovalsFixture {
    fn operator(&self) -> Caller {
        self.service.operator(self.tenant_id)
    }

    async fn set_active(&self, id: AgentId, is_active: bool) {
        let change = PersonChange { is_active: Some(is_active), ..PersonChange::default() };
        self.service.change_person(&self.operator(), id, change).await.unwrap();
    }

    async fn set_affiliation(&self, id: AgentId, manager: Option<AgentId>, department: Option<String>) {
        let change =
            AffiliationChange { manager_id: Some(manager), department: Some(department), email: None };
        let admin = self.operator();
        self.service
            .change_affiliated_person(&admin, id, PersonChange::default(), change, None)
            .await
            .unwrap();
    }

    async fn publish_template(&self, id: Option<Uuid>, template: Value) -> Uuid {
        self.service.publish(&self.operator(), id, definition(template)).await.unwrap().id
    }

    async fn draft(&self, by: &Caller, workflow_id: Uuid) -> Uuid {
        let new = NewApprovalInstance { workflow_id, title: "Access".to_owned(), data: json!({"amount": 5}) };
        self.service.start(by, new).await.unwrap().id
    }

    async fn inbox_size(&self, of: &Caller) -> usize {
        wait_for_projection(self).await;
        self.service.inbox(of, 10).await.unwrap().len()
    }

    /// A requester and two people who hold all other roles of the purchase workflow.
    async fn team(&self) -> [(AgentId, Caller); 3] {
        [
            self.person_with("ann", &["REQUESTER"], None).await,
            self.person_with("bob", &["APPROVER", "SENIOR"], None).await,
            self.person_with("cat", &["APPROVER"], None).await,
        ]
    }
}

pub(crate) async fn service_matches_a_model_of_a_changing_organization(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let admin = rig.operator();
    let mut people = Vec::new();
    let mut reporting_to = Vec::new();
    for (index, role) in ROLES.into_iter().enumerate() {
        people.push(rig.person_with(&index.to_string(), &[role], None).await);
    }
    // A workflow can be published only while someone can submit to it.
    rig.person("colleague", &["REQUESTER"]).await;
    for manager in [1, 2] {
        rig.set_affiliation(people[0].0, Some(people[manager].0), None).await;
        reporting_to.push(rig.sign_in("0").await);
    }
    let workflow = rig.publish_template(None, template(2)).await;
    let mut model = OrganizationModel { published: Some(2), manager: 2, ..OrganizationModel::default() };
    let mut random = ModelTestRng(1);
    let mut request = None;
    let mut seen = BTreeSet::new();
    for step in 0..STEPS {
        people[0].1 = reporting_to[model.manager - 1].clone();
        let anyone = usize::from(random.below(7));
        match (random.below(24), request) {
            (0, _) => {
                model.day += 1;
                rig.clock.set(at(model.day * DAY_SECS));
            }
            (1..3, _) => {
                model.published = (anyone > 0).then_some(2 + anyone % 2);
                match model.published {
                    Some(quorum) => {
                        assert_eq!(rig.publish_template(Some(workflow), template(quorum)).await, workflow)
                    }
                    None => assert!(rig.service.retire(&admin, workflow).await.unwrap().is_retired),
                }
            }
            (3, _) if model.deactivated != Some(3 - model.manager) => {
                model.manager = 3 - model.manager;
                rig.set_affiliation(people[0].0, Some(people[model.manager].0), None).await;
            }
            (4..6, _) => {
                let person = model.deactivated.unwrap_or(anyone % 3);
                rig.set_active(people[person].0, model.deactivated.is_some()).await;
                model.deactivated = model.deactivated.xor(Some(person));
            }
            (6..9, Some(id)) if model.is_pending() && model.day < model.entered + 2 => {
                let person = anyone % 3;
                let approvers = vec![Named { id: people[person].0, name: person.to_string() }];
                let result = rig
                    .service
                    .act(&admin, id, Action::Reassign { approvers, reason: "Absent".to_owned(), rules: None })
                    .await;
                assert_eq!(result.is_ok(), person != 0 && model.deactivated != Some(person), "step {step}");
                model.stand_in = result.ok().map(|_| person).or(model.stand_in);
            }
            (choice, Some(id)) => {
                let (person, to) = match model.state {
                    DRAFT => (anyone / 6, PENDING),
                    REJECTED => (anyone / 6, DRAFT),
                    PENDING => (anyone % 3, if choice % 3 == 0 { REJECTED } else { BUDGET }),
                    _ => (anyone, APPROVED),
                };
                let action = if to == DRAFT {
                    Action::Resubmit { data: None }
                } else {
                    Action::Transition { to_state: to, comment: None }
                };
                let expected = model.step(person, to);
                let error = rig.service.act(&people[person].1, id, action).await.err();
                let after = rig.service.instance(&admin, id).await.unwrap();
                assert_eq!(
                    (error.is_none(), after.state),
                    (expected.is_ok(), model.state),
                    "step {step}: {expected:?} {error:?} {model:?}"
                );
                assert_eq!(after.concerns(), [""; 0], "step {step}");
                seen.insert(expected.err().unwrap_or(after.status()));
                let is_over = [APPROVED, EXPIRED].contains(&model.state)
                    || expected.is_err_and(|rule| rule.starts_with("old"));
                if is_over {
                    request = None;
                }
            }
            (_, None) => {
                if model.deactivated == Some(0) {
                    continue;
                }
                let Some(quorum) = model.published else { continue };
                request = Some(rig.draft(&people[0].1, workflow).await);
                model.quorum = quorum;
                model.enter(DRAFT);
            }
        }
    }
    assert_eq!(seen.len(), 12, "four statuses and eight rules must occur: {seen:?}");
}

pub(crate) async fn permissions_are_rechecked_at_write_time(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let [(_, ann), (bob_id, bob), _] = rig.team().await;
    let id = rig.submit_purchase(&ann, &rig.publish().await).await.id;
    rig.service.delegate(&bob, Some((rig.person_with("eve", &[], None).await.0, at(60)))).await.unwrap();
    let eve = rig.sign_in("eve").await;
    rig.clock.set(at(60));
    assert_eq!(rig.decide(&eve, id, APPROVED).await.unwrap_err().status(), 403);
    let demotion = PersonChange { roles: Some([].into()), ..PersonChange::default() };
    rig.service.change_person(&rig.operator(), bob_id, demotion).await.unwrap();
    assert_eq!(rig.decide(&bob, id, APPROVED).await.unwrap_err().status(), 403);
}

pub(crate) async fn a_deadline_does_not_approve_for_a_deactivated_requester(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let [(ann_id, ann), (_, bob), _] = rig.team().await;
    let mut template = purchase_workflow();
    template["states"][2]["outcome"] = json!("approved");
    template["states"][4]["escalateTo"] = json!(APPROVED);
    let id = rig.draft(&ann, rig.publish_template(None, template).await).await;
    rig.decide(&ann, id, PENDING).await.unwrap();
    rig.set_active(ann_id, false).await;
    for (day, status) in [(15, "ESCALATED"), (30, "CANCELLED")] {
        rig.clock.set(at(day * DAY_SECS));
        let after = rig.service.act(&bob, id, Action::Comment { text: "Still needed?".to_owned() }).await;
        assert_eq!(after.unwrap().status(), status);
    }
}

pub(crate) async fn a_request_follows_its_requester_to_another_department(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let [ann_id, bob_id, cat_id] = rig.team().await.map(|(id, _)| id);
    for (id, department) in [(ann_id, "Sales"), (bob_id, "Sales"), (cat_id, "Legal")] {
        rig.set_affiliation(id, None, Some(department.to_owned())).await;
    }
    let ann = rig.sign_in("ann").await;
    let bob = rig.sign_in("bob").await;
    let cat = rig.sign_in("cat").await;
    let mut template = purchase_workflow();
    for rule in [1, 2] {
        template["transitions"][rule]["approvers"] = json!("department");
    }
    let id = rig.draft(&ann, rig.publish_template(None, template).await).await;
    rig.decide(&ann, id, PENDING).await.unwrap();
    rig.decide(&bob, id, APPROVED).await.unwrap();
    assert_eq!(rig.inbox_size(&cat).await, 0);
    rig.set_affiliation(ann_id, None, Some("Legal".to_owned())).await;
    assert_eq!((rig.inbox_size(&bob).await, rig.inbox_size(&cat).await), (0, 1));
    let after = rig.decide(&cat, id, APPROVED).await.unwrap();
    assert_eq!((after.state, after.votes.len()), (PENDING, 1));
}

pub(crate) async fn a_request_without_a_submission_step_reaches_its_approvers(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let [(_, ann), (_, bob), _] = rig.team().await;
    let template = json!({
        "name": "Leave",
        "states": [{"id": 0, "name": "Review", "isInitial": true}, {"id": 10, "name": "Approved", "isTerminal": true}],
        "transitions": [{"fromState": 0, "toState": 10, "name": "Approve", "requiredRoles": ["APPROVER"]}],
    });
    let workflow = rig.publish_template(None, template).await;
    let id = rig.draft(&ann, workflow).await;
    rig.draft(&ann, rig.publish_template(None, purchase_workflow()).await).await;
    assert_eq!(rig.inbox_size(&bob).await, 1);
    // The request counts as submitted, so it can still be approved after its workflow is retired, but its
    // content can no longer change.
    rig.service.retire(&rig.operator(), workflow).await.unwrap();
    let edit = rig.service.act(&ann, id, Action::Change { data: json!({"amount": 50_000}) }).await;
    assert_eq!(edit.unwrap_err().code(), "WORKFLOW_NOT_PUBLISHED");
    assert_eq!(rig.decide(&bob, id, APPROVED).await.unwrap().status(), "APPROVED");
}
