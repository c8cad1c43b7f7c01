//! HTTP tests of the customer confirmation step and the other routes called by clients of CEWCE, the legacy
//! approvals backend.
//!
//! The workflow declares nothing about customers, like CEWCE's own templates.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::approvals::{PASSWORD, purchase_workflow};
use crate::approvals_decisions::{
    ApprovalTestCompany, REQUESTS, add_signed_in_user, create_draft, perform_action, vote,
};
use crate::client::TestApiClient;
use crate::site::{TestEnvironment, until};

/// A purchase whose draft the requester can cancel.
fn cancellable_workflow() -> Value {
    let mut template = purchase_workflow(1);
    template["states"]
        .as_array_mut()
        .unwrap()
        .push(json!({"id": 30, "name": "Cancelled", "isTerminal": true}));
    let cancel = json!({"fromState": 0, "toState": 30, "name": "Cancel", "requiredRoles": ["REQUESTER"]});
    template["transitions"].as_array_mut().unwrap().push(cancel);
    template
}

async fn create_request_for_customer(
    requester: &TestApiClient,
    workflow: &Value,
    customer: &Value,
) -> String {
    let body = json!({"templateId": workflow["id"], "title": "A desk", "assignedCustomerId": customer});
    let created = requester.post(REQUESTS, body.to_string()).await;
    assert_eq!(
        (created.status, &created.body()["data"]["customer"]["id"]),
        (201, customer),
        "{}",
        created.text
    );
    created.body()["data"]["id"].as_str().unwrap().to_owned()
}

pub(crate) async fn only_the_assigned_customer_can_confirm_and_the_customer_cannot_approve(
    site: Arc<TestEnvironment>,
) {
    let company = ApprovalTestCompany::start(&site).await;
    let (customer_id, customer) = add_signed_in_user(&company.org, "customer", &["CUSTOMER"]).await;
    let stranger = add_signed_in_user(&company.org, "stranger", &["CUSTOMER"]).await.1;
    let requester = &company.requester;
    let approver = &company.approvers[0];
    let mut template = purchase_workflow(1);
    // The requester could approve a draft directly; the customer must not inherit that.
    let shortcut = json!({"fromState": 0, "toState": 10, "name": "Order", "requiredRoles": ["REQUESTER"]});
    template["transitions"].as_array_mut().unwrap().push(shortcut);
    let id = create_request_for_customer(requester, &company.publish(template).await, &customer_id).await;

    let inbox = format!("{REQUESTS}/my-assigned");
    until(async || customer.get(&inbox).await.json()["data"][0]["id"] == id.as_str()).await;
    let offered =
        customer.get(&format!("{REQUESTS}/{id}")).await.json()["data"]["availableTransitions"].take();
    assert_eq!((offered.as_array().unwrap().len(), &offered[0]["toState"]), (1, &json!(1)));
    for (who, action, body, expected) in [
        (&stranger, "customer/confirm", json!({}), "NOT_FOUND"),
        (requester, "customer/confirm", json!({}), "FORBIDDEN"),
        (&company.org.admin_api(), "customer/confirm", json!({}), "FORBIDDEN"),
        (requester, "submit", json!({}), "FORBIDDEN"),
        (requester, "transition", json!({"toState": 1}), "FORBIDDEN"),
        (&customer, "transition", json!({"toState": 10}), "FORBIDDEN"),
        (&customer, "update-data", json!({"data": {}}), "FORBIDDEN"),
        (&customer, "customer/confirm", json!({}), "PENDING_APPROVAL"),
        (&customer, "customer/confirm", json!({}), "FORBIDDEN"),
        (&customer, "transition", json!({"toState": 10}), "FORBIDDEN"),
        (approver, "customer/confirm", json!({}), "FORBIDDEN"),
        (approver, "customer/reject", json!({}), "FORBIDDEN"),
        (approver, "submit", json!({}), "TRANSITION_NOT_ALLOWED"),
        (approver, "transition", json!({"toState": 10}), "APPROVED"),
    ] {
        assert_eq!(perform_action(who, &id, action, body).await, expected, "{action}");
    }
    let (status, proof) = company.prove(&id).await;
    assert_eq!((status, &proof["format"]), ("APPROVED", &json!("bowline-approval-proof/3")));
    let trail = customer.get(&format!("/api/v1/audit/instance/{id}")).await.text;
    assert!(trail.contains(r#""actor":"customer","method":"password","onBehalfOf":"requester""#), "{trail}");
    let listed = format!("{REQUESTS}?customerId={}", customer_id.as_str().unwrap());
    until(async || approver.get(&listed).await.json()["data"][0]["status"] == "APPROVED").await;
}

pub(crate) async fn customer_can_reject_a_request_or_be_replaced_by_another_customer(
    site: Arc<TestEnvironment>,
) {
    let company = ApprovalTestCompany::start(&site).await;
    let (first_id, first) = add_signed_in_user(&company.org, "first", &["CUSTOMER"]).await;
    let (second_id, second) = add_signed_in_user(&company.org, "second", &["USER"]).await;
    let (reviewer_id, reviewer) = add_signed_in_user(&company.org, "reviewer", &["FINANCE"]).await;
    let requester = &company.requester;
    let id =
        create_request_for_customer(requester, &company.publish(cancellable_workflow()).await, &first_id)
            .await;
    for (who, action, body, expected) in [
        (requester, "assign-customer", json!({"customerId": reviewer_id}), "VALIDATION_ERROR"),
        (requester, "assign-approver", json!({"approverId": reviewer_id}), "DRAFT"),
        (&reviewer, "customer/confirm", json!({}), "FORBIDDEN"),
        (&first, "assign-approver", json!({"approverId": second_id}), "FORBIDDEN"),
        (&first, "assign-customer", json!({"customerId": second_id}), "FORBIDDEN"),
        (requester, "assign-customer", json!({"customerId": second_id}), "DRAFT"),
        (&first, "customer/confirm", json!({}), "FORBIDDEN"),
        (&second, "customer/reject", json!({"reason": "Too dear"}), "CANCELLED"),
    ] {
        assert_eq!(perform_action(who, &id, action, body).await, expected, "{action}");
    }

    let mut template = cancellable_workflow();
    template["transitions"]
        .as_array_mut()
        .unwrap()
        .push(json!({"fromState": 0, "toState": 11, "name": "Decline"}));
    let id = create_request_for_customer(requester, &company.publish(template).await, &first_id).await;
    assert_eq!(perform_action(&first, &id, "customer/reject", json!({})).await, "REJECTED");
    assert_eq!(company.prove(&id).await.0, "REJECTED");
}

pub(crate) async fn legacy_routes_keep_their_meaning(site: Arc<TestEnvironment>) {
    let company = ApprovalTestCompany::start(&site).await;
    let requester = &company.requester;
    let customer_id = add_signed_in_user(&company.org, "customer", &["CUSTOMER"]).await.0;
    let id =
        create_draft(requester, &company.publish(purchase_workflow(1)).await, json!({"amount": 5})).await;
    let patched = requester.request("PATCH", &format!("{REQUESTS}/{id}/update-data"), "{}").await.json();
    assert_eq!(patched["data"]["data"], json!({"amount": 5}));
    assert_eq!(perform_action(requester, &id, "submit", json!({})).await, "PENDING_APPROVAL");
    let late = perform_action(requester, &id, "assign-customer", json!({"customerId": customer_id})).await;
    assert_eq!(late, "TRANSITION_NOT_ALLOWED");
    for (body, expected) in [(json!({"comment": ""}), "PENDING_APPROVAL"), (json!({}), "DRAFT")] {
        assert_eq!(vote(&company.approvers[0], &id, 11).await, "REJECTED");
        assert_eq!(perform_action(requester, &id, "resubmit", body).await, expected);
    }
    let credentials = json!({"email": "customer", "password": PASSWORD}).to_string();
    assert_eq!(company.org.listener_api.post("/api/v1/auth/login", credentials).await.status, 200);
}
