//! HTTP tests of approval requests in realistic use: outcomes, versions, idempotency, announcements and
//! routing.
//!
//! Statuses are also compared with those that the offline verifier computes.

use std::sync::Arc;

use bowline_approvals::STORE_ID;
use bowline_approvals::proof::{Pins, verify};
use bowline_types::TenantId;
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::approvals::{ApprovalsTestOrganization, SETTINGS, decide, purchase_workflow};
use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::node::{ADMIN_KEY, Node};
use crate::site::{TestEnvironment, until};

pub(crate) const REQUESTS: &str = "/api/v1/workflow-instances";
const WORKFLOWS: &str = "/api/v1/workflows";

/// An organization with a signed-in requester and two approvers.
pub(crate) struct ApprovalTestCompany {
    node: Node,
    pub(crate) org: ApprovalsTestOrganization,
    pub(crate) requester: TestApiClient,
    pub(crate) approvers: [TestApiClient; 2],
}

impl ApprovalTestCompany {
    pub(crate) async fn start(site: &Arc<TestEnvironment>) -> Self {
        let node = site.node_spec("data").config(SETTINGS).start().await;
        let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
        let requester = add_signed_in_user(&org, "requester", &["REQUESTER"]).await.1;
        let first = add_signed_in_user(&org, "approver-1", &["APPROVER"]).await.1;
        let second = add_signed_in_user(&org, "approver-2", &["APPROVER"]).await.1;
        Self { node, org, requester, approvers: [first, second] }
    }

    pub(crate) async fn publish(&self, template: Value) -> Value {
        post_and_assert_created(&self.org.admin_api(), WORKFLOWS, template.to_string()).await
    }

    async fn read(&self, id: &str) -> Value {
        self.org.admin_api().get(&format!("{REQUESTS}/{id}")).await.json()["data"].take()
    }

    /// Exports a request's proof. Returns the status that the offline verifier computes, and the proof.
    pub(crate) async fn prove(&self, id: &str) -> (&'static str, Value) {
        let admin = self.org.admin_api();
        let committed = admin.post(&format!("/api/v1/compliance-proofs/instance/{id}"), "").await;
        assert!(committed.status < 300, "{}", committed.text);
        let proof = admin.get(&format!("/api/v1/compliance-proofs/export/{id}")).await;
        (verify(&proof.text, &Pins::default()).unwrap().instance.status(), proof.json())
    }
}

pub(crate) async fn add_signed_in_user(
    org: &ApprovalsTestOrganization,
    login: &str,
    roles: &[&str],
) -> (Value, TestApiClient) {
    (org.add_user(login, login, roles).await, org.user_api(login).await)
}

async fn post_and_assert_created(who: &TestApiClient, path: &str, body: String) -> Value {
    let response = who.post(path, body).await;
    assert_eq!(response.status, 201, "{}", response.text);
    response.body()["data"].take()
}

fn request_body(workflow: &Value, data: Value) -> String {
    json!({"workflowId": workflow["id"], "title": "A desk", "data": data}).to_string()
}

pub(crate) async fn create_draft(who: &TestApiClient, workflow: &Value, data: Value) -> String {
    post_and_assert_created(who, REQUESTS, request_body(workflow, data)).await["id"]
        .as_str()
        .unwrap()
        .to_owned()
}

async fn submit_request(who: &TestApiClient, workflow: &Value, data: Value) -> String {
    let id = create_draft(who, workflow, data).await;
    assert_eq!(decide(who, &id, 1).await.0, 200);
    id
}

/// Performs an action and returns the request's new status, or the error code.
pub(crate) async fn perform_action(who: &TestApiClient, id: &str, action: &str, body: Value) -> String {
    let response = who.post(&format!("{REQUESTS}/{id}/{action}"), body.to_string()).await.body();
    response["data"]["status"].as_str().or(response["error"]["code"].as_str()).unwrap().to_owned()
}

pub(crate) async fn vote(who: &TestApiClient, id: &str, to_state: u8) -> String {
    perform_action(who, id, "transition", json!({"toState": to_state})).await
}

pub(crate) async fn a_missing_outcome_never_means_approved(site: Arc<TestEnvironment>) {
    let company = ApprovalTestCompany::start(&site).await;
    let mut template = purchase_workflow(1);
    template["states"][3].as_object_mut().unwrap().remove("outcome");
    template["states"]
        .as_array_mut()
        .unwrap()
        .push(json!({"id": 30, "name": "Cancelled", "isTerminal": true}));
    template["transitions"]
        .as_array_mut()
        .unwrap()
        .push(json!({"fromState": 1, "toState": 30, "name": "Cancel"}));
    let workflow = company.publish(template.clone()).await;
    let approver = &company.approvers[0];
    for (who, state, status) in
        [(approver, 11, "REJECTED"), (approver, 10, "APPROVED"), (&company.requester, 30, "CANCELLED")]
    {
        let id = submit_request(&company.requester, &workflow, json!({})).await;
        assert_eq!(vote(who, &id, state).await, status);
        assert_eq!(company.prove(&id).await.0, status);
    }
    let stored = approver.get(&format!("{WORKFLOWS}/{}", workflow["id"].as_str().unwrap())).await.json();
    assert_eq!(stored["data"]["inferredOutcomes"][1]["outcome"], "rejected");

    template["states"][3]["name"] = json!("Leased");
    let refused = company.org.admin_api().post(WORKFLOWS, template.to_string()).await;
    assert!(
        refused.status == 400 && refused.text.contains("`Leased` (id 11) needs an outcome"),
        "{}",
        refused.text
    );
    template["states"][3]["outcome"] = json!("approved");
    let second = company.publish(template).await;
    assert!(second["warnings"][0]["message"].as_str().unwrap().contains(workflow["id"].as_str().unwrap()));
    let id = submit_request(&company.requester, &second, json!({})).await;
    assert_eq!(vote(approver, &id, 11).await, "APPROVED");
}

pub(crate) async fn a_decision_is_bound_to_the_reviewed_version(site: Arc<TestEnvironment>) {
    let company = ApprovalTestCompany::start(&site).await;
    let requester = &company.requester;
    let [first, second] = &company.approvers;
    let id =
        submit_request(requester, &company.publish(purchase_workflow(2)).await, json!({"amount": 300})).await;
    assert_eq!(vote(first, &id, 10).await, "PENDING_APPROVAL");
    perform_action(requester, &id, "documents?name=offer", json!(30_000)).await;
    for (tag, result) in [("\"3\"", "VERSION_CONFLICT"), ("latest", "VALIDATION_ERROR")] {
        assert_eq!(vote(&second.with_header("if-match", tag), &id, 10).await, result);
    }
    for action in ["submit", "customer/confirm", "customer/reject", "cancel", "update-data", "resubmit"] {
        assert_eq!(
            perform_action(second, &id, action, json!({"version": 3})).await,
            "VERSION_CONFLICT",
            "{action}"
        );
    }
    let reviewed = second.get(&format!("{REQUESTS}/{id}")).await;
    assert_eq!(
        vote(&second.with_header("if-match", reviewed.header("etag")), &id, 10).await,
        "PENDING_APPROVAL",
        "the first vote is void"
    );
    let signed = &company.prove(&id).await.1["events"][4]["event"]["payload"]["seen"];
    let shown = &reviewed.json()["data"];
    assert!(signed["data"].is_string() && signed["data"] == shown["dataHash"], "{signed}");
    assert_eq!(signed["documents"], json!([shown["documents"]["offer"]["sha256"]]));

    let mut strict = purchase_workflow(1);
    strict["requireVersion"] = json!(true);
    let strict = company.publish(strict).await;
    for _ in 0..5 {
        let id = submit_request(requester, &strict, json!({})).await;
        assert_eq!(vote(first, &id, 10).await, "VERSION_REQUIRED");
        let approve = perform_action(first, &id, "transition", json!({"toState": 10, "version": 2}));
        tokio::join!(perform_action(requester, &id, "documents?name=offer", json!(30_000)), approve);
        let after = company.read(&id).await;
        assert_eq!(after["status"] == "APPROVED", after["documents"] == json!({}), "{after}");
    }
}

pub(crate) async fn repeated_creation_with_one_idempotency_key_creates_one_approval_request(
    site: Arc<TestEnvironment>,
) {
    let company = ApprovalTestCompany::start(&site).await;
    let workflow = company.publish(purchase_workflow(1)).await;
    let [webhook, other] =
        [&company.requester, &company.approvers[0]].map(|who| who.with_header("idempotency-key", "order-7"));
    let data = json!({"amount": 0.1, "unit": "€"});
    let ids = join_all((0..6).map(|_| create_draft(&webhook, &workflow, data.clone()))).await;
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    assert_ne!(create_draft(&other, &workflow, data.clone()).await, ids[0]);

    assert_eq!(
        perform_action(&webhook, &ids[0], "update-data", json!({"data": {"amount": 2}})).await,
        "DRAFT"
    );
    company
        .org
        .admin_api()
        .request("DELETE", &format!("{WORKFLOWS}/{}", workflow["id"].as_str().unwrap()), "")
        .await
        .json();
    let repeat = webhook.post(REQUESTS, request_body(&workflow, data)).await;
    assert_eq!(
        (repeat.status, repeat.header("idempotent-replayed"), &repeat.body()["data"]["id"]),
        (201, "true", &json!(ids[0]))
    );
    let different = webhook.post(REQUESTS, request_body(&workflow, json!({"amount": 2}))).await;
    assert_eq!((different.status, different.header("x-error-code")), (409, "IDEMPOTENCY_KEY_REUSED"));
}

pub(crate) async fn the_end_of_a_request_is_announced_once(site: Arc<TestEnvironment>) {
    let mut company = ApprovalTestCompany::start(&site).await;
    let requester = &company.requester;
    let [first, second] = &company.approvers;
    let workflow = company.publish(purchase_workflow(2)).await;
    let cancelled = submit_request(requester, &workflow, json!({"amount": 1})).await;
    assert_eq!(
        perform_action(&company.org.admin_api(), &cancelled, "cancel", json!({"reason": "Duplicate"})).await,
        "CANCELLED"
    );
    let id = submit_request(requester, &workflow, json!({"amount": 900})).await;
    perform_action(first, &id, "transition", json!({"toState": 11, "comment": "Over budget"})).await;
    perform_action(requester, &id, "resubmit", json!({"data": {"amount": 700}})).await;
    for (who, state) in [(requester, 1), (first, 10), (second, 10)] {
        vote(who, &id, state).await;
    }
    company.node.kill();
    site.expire_leases().await;
    let node = company.node.restart().await;

    let path = format!(
        "/api/v1/ves/events?tenant_id={}&store_id={STORE_ID}&from=1&limit=100",
        company.org.organization
    );
    let announced = async || -> Vec<Value> {
        let page = node.api().get(&path).await.json();
        let events = page["events"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|event| event["entity_type"] == "approval_outcome");
        events
            .map(|event| {
                json!([
                    event["event_type"],
                    event["entity_id"],
                    event["payload"]["title"],
                    event["payload"]["data"]["amount"],
                    event["payload"]["reason"]
                ])
            })
            .collect()
    };
    until(async || announced().await.len() >= 3).await;
    let expected = [
        ("cancelled", &cancelled, 1, Some("Duplicate")),
        ("rejected", &id, 900, Some("Over budget")),
        ("approved", &id, 700, None),
    ];
    assert_eq!(
        announced().await,
        expected.map(|(outcome, id, amount, reason)| json!([
            format!("approval.{outcome}"),
            id,
            "A desk",
            amount,
            reason
        ]))
    );
}

pub(crate) async fn a_blocked_request_is_reported_and_an_administrator_resolves_it(
    site: Arc<TestEnvironment>,
) {
    let company = ApprovalTestCompany::start(&site).await;
    let admin = company.org.admin_api();
    let [first, second] = &company.approvers;
    let mut template = purchase_workflow(2);
    template["transitions"][0]["requiredRoles"] = json!([]);
    template["transitions"][1]["conditions"] = json!([{"field": "/amount", "op": "lte", "value": 1000}]);
    let workflow = company.publish(template).await;
    let reason =
        async |id: &str| company.read(id).await["blockedReason"].as_str().unwrap_or_default().to_owned();
    assert_eq!(
        reason(&submit_request(&company.requester, &workflow, json!({"amount": 700})).await).await,
        ""
    );

    let own = submit_request(first, &workflow, json!({"amount": 700})).await;
    assert!(reason(&own).await.contains("needs 2 more from APPROVER, and 1 can vote"));
    let (controller_id, controller) = add_signed_in_user(&company.org, "controller", &[]).await;
    let to = |person: &Value| json!({"userIds": [person], "reason": "Conflict of interest"});
    assert_eq!(
        perform_action(&admin, &own, "reassign", to(&company.read(&own).await["requester"]["id"])).await,
        "VALIDATION_ERROR"
    );
    assert_eq!(perform_action(&admin, &own, "reassign", to(&controller_id)).await, "PENDING_APPROVAL");
    assert_eq!(reason(&own).await, "");
    assert_eq!(
        [vote(&controller, &own, 10).await, vote(second, &own, 10).await],
        ["PENDING_APPROVAL", "APPROVED"]
    );
    let (status, proof) = company.prove(&own).await;
    assert!(status == "APPROVED" && proof.to_string().contains("Conflict of interest"));

    let text = submit_request(&company.requester, &workflow, json!({"amount": "700"})).await;
    assert!(reason(&text).await.contains("must be a number up to 1000 and is the text \"700\""));
    assert_eq!(perform_action(&admin, &text, "cancel", json!({})).await, "VALIDATION_ERROR");
    assert_eq!(
        perform_action(&admin, &text, "cancel", json!({"reason": "Invalid amount"})).await,
        "CANCELLED"
    );
    assert_eq!(vote(first, &text, 11).await, "TRANSITION_NOT_ALLOWED");
    assert_eq!(
        (company.prove(&text).await.0, &company.read(&text).await["dueAt"]),
        ("CANCELLED", &Value::Null)
    );
}

pub(crate) async fn the_documented_template_routes_by_manager_department_and_amount(
    site: Arc<TestEnvironment>,
) {
    let company = ApprovalTestCompany::start(&site).await;
    let org = &company.org;
    let admin = company.org.admin_api();
    let member = async |login: &str, roles: &[&str], change: Value| {
        let (id, person) = add_signed_in_user(org, login, roles).await;
        admin
            .request("PATCH", &format!("/api/v1/users/{}", id.as_str().unwrap()), change.to_string())
            .await
            .json();
        (id, person)
    };
    let (manager_id, manager) =
        member("manager", &["BUDGET_OWNER", "FINANCE"], json!({"department": "Sales"})).await;
    let (_, employee) =
        member("employee", &["REQUESTER"], json!({"department": "sales", "managerId": manager_id})).await;
    let (_, sales) = member("sales", &["BUDGET_OWNER"], json!({"department": "Sales"})).await;
    let (_, legal) = member("legal", &["BUDGET_OWNER", "FINANCE"], json!({"department": "Legal"})).await;
    let (_, finance) = add_signed_in_user(org, "finance", &["FINANCE"]).await;
    let yaml = include_str!("../../../../docs/guides/workflows.md")
        .split("```yaml\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    let as_yaml = admin.with_header("content-type", "application/yaml");
    let workflow = post_and_assert_created(&as_yaml, WORKFLOWS, yaml.to_owned()).await;
    assert_eq!(workflow["warnings"], json!([]));
    let overlapping = as_yaml.post(&format!("{WORKFLOWS}/check"), yaml.replace("op: gt,", "op: gte,")).await;
    assert!(overlapping.text.contains("either one is then enough"), "{}", overlapping.text);
    let with_gap = as_yaml.post(&format!("{WORKFLOWS}/check"), yaml.replace("op: lte,", "op: lt,")).await;
    assert!(
        with_gap.text.contains("no rule in `Budget review` applies if /amount is 5000"),
        "{}",
        with_gap.text
    );

    let invalid = json!({"amount": "700", "supplier": " ", "category": "Toys", "neededBy": "2027-02-30"});
    let refused = employee.post(REQUESTS, request_body(&workflow, invalid)).await.body();
    let paths: Vec<&Value> =
        refused["error"]["details"].as_array().unwrap().iter().map(|problem| &problem["path"]).collect();
    assert_eq!(paths, ["data.amount", "data.supplier", "data.category", "data.neededBy"]);
    let order = |amount: f64| json!({"amount": amount, "supplier": "Example Ltd", "neededBy": "2027-02-28"});
    let orphan = create_draft(&company.requester, &workflow, order(1.0)).await;
    assert_eq!(
        perform_action(&company.requester, &orphan, "update-data", json!({"data": {}})).await,
        "VALIDATION_ERROR"
    );
    assert!(company.read(&orphan).await["blockedReason"].as_str().unwrap().contains("has no manager"));

    for (amount, excluded, approvers) in
        [(5000.0, &legal, vec![&sales]), (5000.01, &sales, vec![&legal, &finance])]
    {
        let id = submit_request(&employee, &workflow, order(amount)).await;
        let decide = async |who: &TestApiClient, to_state: u8| {
            perform_action(
                who,
                &id,
                "transition",
                json!({"toState": to_state, "version": company.read(&id).await["version"]}),
            )
            .await
        };
        let is_in_inbox =
            async |who: &TestApiClient| who.get(&format!("{REQUESTS}/my-assigned")).await.text.contains(&id);
        assert_eq!([decide(&sales, 2).await, decide(&manager, 2).await], ["FORBIDDEN", "PENDING_APPROVAL"]);
        assert_eq!([decide(&manager, 10).await, decide(excluded, 10).await], ["FORBIDDEN", "FORBIDDEN"]);
        for approver in approvers {
            until(async || is_in_inbox(approver).await).await;
            assert!(!is_in_inbox(excluded).await);
            decide(approver, 10).await;
        }
        assert_eq!(company.prove(&id).await.0, "APPROVED");
        assert_eq!(
            company.read(&id).await["summary"][1],
            json!({"name": "supplier", "label": "Supplier", "value": "Example Ltd"})
        );
    }
}

pub(crate) async fn reassigned_approver_counts_as_one_vote_for_one_approval_rule(site: Arc<TestEnvironment>) {
    let company = ApprovalTestCompany::start(&site).await;
    let org = &company.org;
    let operator = CliUser::with_key(&site, &company.node, ADMIN_KEY);
    let approvals = format!(
        "approvals --approvals-url {} --organization {}",
        org.listener_api.address(),
        org.organization
    );
    org.add_user("cfo", "cfo", &["CFO"]).await;
    let deputy = add_signed_in_user(org, "deputy", &[]).await.1;
    // The CFO's rule leads either to the same state or to a separate one.
    for target in [10, 12] {
        let mut template = purchase_workflow(2);
        let state = json!({"id": 12, "name": "Granted", "isTerminal": true, "outcome": "approved"});
        template["states"].as_array_mut().unwrap().extend((target == 12).then_some(state));
        let rule = json!({"fromState": 1, "toState": target, "name": "Approve", "requiredRoles": ["CFO"]});
        template["transitions"].as_array_mut().unwrap().push(rule);
        let id =
            submit_request(&company.requester, &company.publish(template).await, json!({"amount": 90_000}))
                .await;
        let reassign = format!("{approvals} reassign {id} deputy --reason Absence");
        operator.run(&reassign).await.assert_exit_code(0);
        assert_eq!(vote(&deputy, &id, 10).await, "PENDING_APPROVAL");
        assert_ne!(vote(&deputy, &id, target).await, "APPROVED");
        perform_action(&deputy, &id, "withdraw", json!({})).await;
        let invalid = operator.run(&format!("{reassign} --rule 2")).await;
        assert!(invalid.stderr.contains("3 for `Approve` (1 of CFO)"), "{invalid:?}");
        operator.run(&format!("{reassign} --rule 3")).await.assert_exit_code(0);
        assert_eq!(vote(&deputy, &id, target).await, "APPROVED");
        let (status, proof) = company.prove(&id).await;
        assert_eq!((status, &proof["format"]), ("APPROVED", &json!("bowline-approval-proof/3")));
    }
}

pub(crate) async fn an_api_key_changes_only_its_own_requests(site: Arc<TestEnvironment>) {
    let company = ApprovalTestCompany::start(&site).await;
    let key = async || {
        let path = format!("/api/v1/agents/{}/api-keys", uuid::Uuid::new_v4());
        let created =
            company.node.api().post(&path, json!({"tenantId": company.org.organization}).to_string()).await;
        company.org.listener_api.with_key(created.json()["apiKey"].as_str().unwrap())
    };
    let owner = key().await;
    let other = key().await;
    let mut template = purchase_workflow(1);
    template["transitions"][0]["requiredRoles"] = json!(["MACHINE"]);
    let id = create_draft(&owner, &company.publish(template).await, json!({"amount": 5})).await;
    assert_eq!(perform_action(&other, &id, "documents?name=offer", json!(0)).await, "DRAFT");
    for (action, body, status) in [
        ("update-data", json!({"data": {"amount": 50_000}}), "DRAFT"),
        ("documents?name=offer", json!(1), "DRAFT"),
        ("transition", json!({"toState": 1}), "PENDING_APPROVAL"),
        ("resubmit", json!({}), "DRAFT"),
    ] {
        assert_eq!(perform_action(&other, &id, action, body.clone()).await, "FORBIDDEN", "{action}");
        assert_eq!(perform_action(&owner, &id, action, body).await, status, "{action}");
        // This rejection only takes effect once the request has been submitted.
        vote(&company.approvers[0], &id, 11).await;
    }
}

pub(crate) async fn stale_edits_fail_with_version_conflict(site: Arc<TestEnvironment>) {
    let company = ApprovalTestCompany::start(&site).await;
    let admin = company.org.admin_api();
    let workflow = company.publish(purchase_workflow(1)).await;
    let send = async |method: &'static str, path: &str, version: &Value, body: Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        admin.with_header("if-match", &format!("\"{version}\"")).request(method, path, body).await.status
    };
    let id = create_draft(&company.requester, &workflow, json!({})).await;
    let reviewed = company.requester.with_header("if-match", "\"1\"");
    for result in ["DRAFT", "VERSION_CONFLICT"] {
        assert_eq!(perform_action(&reviewed, &id, "documents?name=offer", json!(result)).await, result);
    }
    let path = format!("{WORKFLOWS}/{}", workflow["id"].as_str().unwrap());
    for (method, version, body, status) in [
        ("PUT", 1, purchase_workflow(2), 200),
        ("PUT", 1, purchase_workflow(1), 409),
        ("PATCH", 1, json!({"slaDays": 1}), 409),
        ("DELETE", 1, Value::Null, 409),
        ("DELETE", 2, Value::Null, 200),
        ("PUT", 2, purchase_workflow(1), 409),
    ] {
        assert_eq!(send(method, &path, &json!(version), body).await, status, "{method} at {version}");
    }
    assert_eq!(
        admin.request("PATCH", &path, r#"{"slaDays":1}"#).await.header("x-error-code"),
        "WORKFLOW_NOT_PUBLISHED"
    );
    assert_eq!(perform_action(&company.requester, &id, "submit", json!({})).await, "WORKFLOW_NOT_PUBLISHED");

    let person = company.requester.get("/api/v1/users/me").await.json()["data"].take();
    let path = format!("/api/v1/users/{}", person["id"].as_str().unwrap());
    for (is_active, status) in [(false, 200), (true, 409)] {
        assert_eq!(send("PATCH", &path, &person["version"], json!({"isActive": is_active})).await, status);
    }
}
