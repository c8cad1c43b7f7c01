//! The description of the listener of approvals as a contract, like that of the main address in `contract`: it is
//! valid, makes a typed client, and a live node answers as it says.
//!
//! One person, an administrator and approver, calls every operation. Operations that end the session get one of their
//! own.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_types::TenantId;
use serde_json::{Value, json};

use crate::approvals::{Office, PASSWORD, SETTINGS, decide, purchase};
use crate::client::Api;
use crate::contract::{
    Schemas, assert_every_body_has_a_type, assert_lists_are_alike, examination, examine, make_typed_client,
    operations,
};
use crate::rights::order;
use crate::site::{TestSite, closed_port};

/// Uses of the generated types, which don't compile if an answer is any object.
const TYPED_USES: &str = r#"
import type { components, paths } from "./api.js";
type Schemas = components["schemas"];
type Approvals = paths["/api/v1/workflow-instances"]["get"]["responses"][200]["content"]["application/json"];
export const titles = (page: Approvals): string[] => page.data.map((approval) => approval.title);
export const steps = (approval: Schemas["Approval"]): number[] => approval.availableTransitions.map((step) => step.toState);
export const events = (proof: Schemas["ApprovalProof"]): string[] => proof.events.map((proven) => proven.event.event_id);
export const decision: Schemas["ApprovalDecision"] = { toState: 10 };
// @ts-expect-error: there is no such member.
export const misspelt: Schemas["ApprovalDecision"] = { tostate: 10 };
"#;

/// The state that approves a purchase.
const APPROVED: u8 = 10;

/// The objects that the operations need.
struct Things {
    office: Office,
    /// A person.
    person: Value,
    workflow: Value,
    /// An approval that has ended, with a document.
    ended: String,
    /// One that waits for a second decision.
    waiting: String,
    /// The number of the decision that it has.
    vote: String,
    /// The number of an event of the ended one.
    event: String,
    /// The hash of its decision.
    proof_hash: String,
    /// Its proof.
    proof: String,
    /// The hash of its document.
    sha256: String,
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Requests a purchase with a document, and submits it; its id.
async fn submitted(who: &Api, workflow: &Value) -> String {
    let wish = json!({ "workflowId": workflow, "title": "A printer", "data": { "amount": 7 } }).to_string();
    let begun = who.post("/api/v1/workflow-instances", wish).await;
    assert_eq!(begun.status, 201, "{}", begun.text);
    let id = text(&begun.body()["data"]["id"]);
    let documents = format!("/api/v1/workflow-instances/{id}/documents?name=offer.txt");
    assert_eq!(who.post(&documents, "700").await.status, 200);
    assert_eq!(decide(who, &id, 1).await.0, 200);
    id
}

impl Things {
    async fn made(office: Office) -> Self {
        let person = office.add("ann", "Ann", &["REQUESTER"]).await;
        office.add("bob", "Bob", &["ADMIN", "APPROVER"]).await;
        office.add("cat", "Cat", &["APPROVER"]).await;
        let published = office.admin().post("/api/v1/workflows", purchase(2).to_string()).await;
        let workflow = published.body()["data"]["id"].clone();
        let (ann, bob, cat) =
            (office.person("ann").await, office.person("bob").await, office.person("cat").await);
        let (ended, waiting) = (submitted(&ann, &workflow).await, submitted(&ann, &workflow).await);
        for (who, id) in [(&bob, &ended), (&cat, &ended)] {
            assert_eq!(decide(who, id, APPROVED).await.0, 200);
        }
        let voted = decide(&bob, &waiting, APPROVED).await.1;
        let committed = bob.post(&format!("/api/v1/compliance-proofs/instance/{ended}"), "").await;
        assert_eq!(committed.status, 200, "{}", committed.text);
        let proof = bob.get(&format!("/api/v1/compliance-proofs/export/{ended}")).await.text;
        let approval = bob.get(&format!("/api/v1/workflow-instances/{ended}")).await.json();
        let lines = bob.get(&format!("/api/v1/audit/instance/{ended}")).await.json();
        Self {
            office,
            person,
            workflow,
            vote: text(&voted["data"]["votes"][0]["number"]),
            event: text(&lines["data"][0]["number"]),
            proof_hash: text(&approval["data"]["proofHash"]),
            sha256: text(&approval["data"]["documents"]["offer.txt"]["sha256"]),
            ended,
            waiting,
            proof,
        }
    }

    /// The address of an operation about these things.
    fn path(&self, route: &str, operation: &str) -> String {
        let (method, path) = route.split_once(' ').unwrap();
        let id = match path {
            path if path.contains("/users/") => text(&self.person),
            path if path.contains("/workflows/") => text(&self.workflow),
            path if path.contains("/workflow-instances/") && method != "GET" => self.waiting.clone(),
            _ => self.ended.clone(),
        };
        let number = if path.contains("/audit/") { &self.event } else { &self.vote };
        let hash = if path.contains("/casper/") { "00".repeat(32) } else { self.proof_hash.clone() };
        let filled = [
            ("{id}", id.as_str()),
            ("{number}", number.as_str()),
            ("{hash}", hash.as_str()),
            ("{sha256}", self.sha256.as_str()),
            ("{user}", self.person.as_str().unwrap()),
            ("{key}", "01"),
        ];
        let path = filled.into_iter().fold(path.to_owned(), |path, (name, value)| path.replace(name, value));
        match operation {
            "add_approval_document" => format!("{path}?name=order.txt"),
            "search_approvals" => format!("{path}?requesterId={}", self.person.as_str().unwrap()),
            "export_trail" => format!("{path}?format=json"),
            _ => path,
        }
    }

    /// A body that the operation accepts, if the node has the object for it.
    fn body(&self, operation: &str) -> String {
        let organization = self.office.organization;
        let body = match operation {
            "check_approval_proof" => return self.proof.clone(),
            "add_approval_document" => return "a printer".to_owned(),
            "request_approval" => json!({ "workflowId": self.workflow, "title": "A chair" }),
            "take_transition" | "write_transition_text" => json!({ "toState": APPROVED }),
            "ask_approver" | "ask_customer" => json!({ "userId": self.person }),
            "comment_on_approval" => json!({ "text": "fine" }),
            "publish_workflow" | "publish_workflow_version" | "check_workflow" => purchase(1),
            "change_workflow" => json!({ "description": "what is bought" }),
            "add_person" => json!({ "login": "dan", "name": "Dan" }),
            "change_person" => json!({ "name": "Anna" }),
            "set_delegate" => json!({ "userId": self.person, "until": "2100-01-01T00:00:00Z" }),
            "choose_own_messages" => json!({ "email": "bob@mail.example" }),
            "set_message_sender" => {
                let url = format!("https://localhost:{}", closed_port());
                json!({ "actionType": "rest", "config": { "url": url } })
            }
            "check_approval_documents" => {
                let document = json!({ "id": "offer.txt", "content": "NzAw" });
                json!({ "proofHash": self.proof_hash, "documents": [document] })
            }
            "sign_in" => json!({ "organizationId": organization, "login": "ann", "password": PASSWORD }),
            // A right one would end the session.
            "change_password" => json!({ "currentPassword": "a wrong password", "newPassword": PASSWORD }),
            _ => json!({}),
        };
        body.to_string()
    }
}

pub(crate) async fn the_listener_answers_as_its_description_says(site: Arc<TestSite>) {
    let node = site.node("data").config(SETTINGS).start().await;
    let office = Office::at(&node, TenantId::random()).await;
    assert!(office.beside.get("/docs").await.text.contains("/openapi.json"));
    let served = office.beside.get("/openapi.json").await;
    let description = served.json();
    assert_every_body_has_a_type(&description);
    assert_lists_are_alike(&description, 9);
    assert_ids_are_unique(&description);
    make_typed_client(&site, &served.text, TYPED_USES).await;

    let things = Things::made(office).await;
    let bob = things.office.person("bob").await;
    let schemas = Schemas::of(&description);
    let mut routes = operations(&description);
    routes.sort_by_key(|(route, _)| order(route));
    let (mut faults, mut done) = (Vec::new(), 0);
    for (route, operation) in routes {
        let id = operation["operationId"].as_str().unwrap();
        let asking = match id {
            // An event stream has no end to wait for.
            "follow_trail" => continue,
            "sign_out" | "forget_signed_in" => things.office.person("bob").await,
            _ => bob.clone(),
        };
        let method = route.split(' ').next().unwrap();
        let body = if method == "GET" || method == "DELETE" { String::new() } else { things.body(id) };
        let answer = asking.ask(method, &things.path(&route, id), body).await;
        done += usize::from(answer.status < 300);
        let found = schemas.faults(operation, &answer).into_iter();
        faults.extend(found.map(|fault| format!("{route}: {}: {fault}: {}", answer.status, answer.text)));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(done >= 45, "only {done} operations were done");
}

/// No operation has an id of its own description twice, or one of the main address.
fn assert_ids_are_unique(description: &Value) {
    let main: Value = serde_json::from_str(&bowline_node::openapi_json().unwrap()).unwrap();
    let routes: Vec<_> = operations(description).into_iter().chain(operations(&main)).collect();
    let ids: BTreeSet<&str> =
        routes.iter().map(|(_, operation)| operation["operationId"].as_str().unwrap()).collect();
    assert_eq!(ids.len(), routes.len());
}

pub(crate) async fn schemathesis_finds_no_fault_of_the_listener(site: Arc<TestSite>) {
    let node = site.node("data").config(SETTINGS).start().await;
    let office = Office::at(&node, TenantId::random()).await;
    let settings = include_str!("schemathesis_approvals.toml");
    let mut command = examination(&site, office.beside.address(), settings);
    command.args(["--header", &format!("x-organization-id: {}", office.organization)]);
    examine(&site, command).await;
}
