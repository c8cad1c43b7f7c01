//! Tests `bowline approvals` as used by requesters, approvers and administrators.
//!
//! All of them share one data directory, so the tests also show that one user viewing a request does not
//! count as another user having seen it.

use std::sync::Arc;

use bowline_types::TenantId;
use serde_json::{Value, json};

use crate::approvals::{ApprovalsTestOrganization, SETTINGS};
use crate::approvals_lists::field_values;
use crate::commands::CliUser;
use crate::node::{FinishedCommand, Node};
use crate::site::TestEnvironment;

const TEMPLATE: &str = "name: Order
requireVersion: true
fields:
  - { name: amount, label: Net amount, type: number, required: true }
  - { name: code, type: text }
states:
  - { id: 0, name: Draft, isInitial: true }
  - { id: 1, name: Pending }
  - { id: 10, name: Approved, isTerminal: true }
  - { id: 11, name: Rejected, isTerminal: true }
transitions:
  - { fromState: 0, toState: 1, name: Submit }
  - { fromState: 1, toState: 10, name: Approve, requiredRoles: [APPROVER] }
  - { fromState: 1, toState: 11, name: Reject, requiredRoles: [APPROVER] }
";

struct ApprovalsCliUser {
    person: CliUser,
    prefix: String,
}

impl ApprovalsCliUser {
    async fn run(&self, code: i32, line: &str) -> FinishedCommand {
        let line = match line.strip_prefix("workflows ") {
            Some(line) => format!("{} {line}", self.prefix.replacen("approvals", "workflows", 1)),
            None => format!("{} {line}", self.prefix),
        };
        let ended = self.person.run(&line).await;
        ended.assert_exit_code(code);
        ended
    }

    async fn data(&self, line: &str) -> Value {
        self.run(0, &format!("{line} --output json")).await.json(0)["data"].take()
    }

    async fn id(&self, line: &str) -> String {
        self.data(line).await["id"].as_str().unwrap().to_owned()
    }
}

async fn start(site: &TestEnvironment) -> (Node, [ApprovalsCliUser; 3]) {
    let node = site.node_spec("data").config(SETTINGS).start().await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let user = async |login: &str, roles: &[&str]| {
        org.add_user(login, login, roles).await;
        let person = CliUser::with_key(site, &node, &org.sign_in_token(login).await);
        ApprovalsCliUser {
            person,
            prefix: format!("approvals --approvals-url {}", org.listener_api.address()),
        }
    };
    let users = [
        user("admin", &["ADMIN", "SENIOR_APPROVER"]).await,
        user("requester", &["REQUESTER"]).await,
        user("approver", &["APPROVER"]).await,
    ];
    site.write("offer.txt", "300");
    (node, users)
}

pub(crate) async fn decision_must_match_the_subcommand_and_the_request_version_last_shown(
    site: Arc<TestEnvironment>,
) {
    let (_node, [admin, requester, approver]) = start(&site).await;
    site.write("example.json", admin.run(0, "workflows example").await.stdout);
    let workflow = admin.id("workflows publish example.json").await;
    let request =
        format!(r#"request {workflow} --title printer --values {{"amount":300}} --document offer.txt"#);
    let id = requester.id(&request).await;
    approver.run(2, &format!("reject {id} --to 10")).await;
    approver.run(2, &format!("approve {id} --to 11")).await;
    requester.run(2, &format!("approve {id} --to 30")).await;
    approver.run(1, &format!("submit {id}")).await;
    let forbidden = requester.person.run(&format!("{} approve {id} --to 10", requester.prefix)).await;
    assert!(forbidden.stderr.contains("APPROVER"), "{forbidden:?}");

    let seen = approver.data(&format!("show {id}")).await["version"].take();
    site.write("offer.txt", "30000");
    requester.run(0, &format!("attach {id} offer.txt")).await;
    // Only `instances ID` updates the version that the approver has seen.
    for line in ["inbox".to_owned(), format!("comment {id} noted")] {
        approver.run(0, &line).await;
        assert!(approver.run(1, &format!("approve {id}")).await.stderr.contains("documents changed"));
    }
    approver.run(1, &format!("approve {id} --if-version {seen}")).await;
    approver.run(0, &format!("show {id}")).await;
    assert_eq!(approver.run(0, &format!("download {id} offer.txt --out -")).await.stdout, "30000");
    requester.run(0, &format!("comment {id} urgent")).await;
    assert_eq!(approver.data(&format!("approve {id}")).await["status"], "APPROVED");

    let id = requester.id(&format!("{request} --draft")).await;
    assert_eq!(requester.data(&format!("approve {id}")).await["status"], "PENDING_APPROVAL");
    assert_eq!(approver.data(&format!("transition {id} --to escalated")).await["currentState"]["id"], 20);
    assert_eq!(admin.data(&format!("cancel {id} --reason duplicate")).await["status"], "CANCELLED");
}

pub(crate) async fn approval_requests_have_typed_fields_and_are_created_idempotently(
    site: Arc<TestEnvironment>,
) {
    let (_node, [admin, requester, approver]) = start(&site).await;
    let windows = format!("\u{feff}{}", TEMPLATE.replace('\n', "\r\n"));
    site.write("order.yaml", windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
    assert!(
        admin
            .run(0, "workflows publish order.yaml")
            .await
            .stderr
            .contains("(Rejected) has the outcome rejected")
    );
    assert!(admin.run(0, "workflows check order.yaml").await.stderr.contains("workflows update"));
    assert_eq!(admin.data("workflows update order.yaml").await["version"], 2);

    for invalid in ["amount=1,000", "amount=12.000", "amout=1", "code=1"] {
        requester.run(2, &format!("request order --title desk --field {invalid}")).await;
    }
    let request = "request order --title desk --field amount=700 --field code=123 --document offer.txt --idempotency-key k";
    let first = requester.data(request).await;
    assert_eq!(first["data"], json!({ "amount": 700, "code": "123" }));
    assert_eq!(requester.data(request).await, first);
    let id = first["id"].as_str().unwrap();
    let own_approval = requester.run(1, &format!("approve {id} --if-version 3")).await;
    let progress = first["progress"].as_str().unwrap();
    assert!(own_approval.stderr.contains(&format!("{progress}; it was requested by ")), "{own_approval:?}");
    assert!(approver.run(1, &format!("reject {id}")).await.stderr.contains("view the request first"));
    for (command, code) in [
        (format!("reject {id}"), "VERSION_REQUIRED"),
        (format!("reject {id} --if-version 1"), "VERSION_CONFLICT"),
        (format!("submit {id} --if-version 3"), "TRANSITION_NOT_ALLOWED"),
    ] {
        let refused = approver.run(1, &format!("{command} --output json")).await;
        assert_eq!(
            serde_json::from_str::<Value>(&refused.stderr).unwrap()["error"]["code"],
            code,
            "{command}"
        );
    }
    assert_eq!(approver.data(&format!("reject {id} --if-version 3")).await["status"], "REJECTED");
    requester.run(0, &format!("resubmit {id} --draft")).await;
    assert_eq!(requester.data(request).await["status"], "DRAFT");
    assert!(
        requester.run(0, &format!("edit {id} --field amount=650")).await.stdout.contains("Net amount: 650")
    );
    assert_eq!(
        requester.data(&format!("submit {id}")).await["data"],
        json!({ "amount": 650, "code": "123" })
    );

    let shown = requester.run(0, &format!("show {id}")).await.stdout;
    assert!(shown.contains("amount: 650\nfields\n") && shown.contains(": \"123\"\n"), "{shown}");
    let own = approver.run(0, "request order --title chair --field amount=1").await;
    assert!(own.stderr.contains("nobody can approve"), "{own:?}");
    let blocked = field_values(&admin.run(0, "list --blocked --output json").await.json(0), "id").concat();
    admin.run(0, &format!("reassign {blocked} requester --reason conflict --if-version 2")).await;
    requester.run(0, &format!("show {blocked}")).await;
    assert_eq!(requester.data(&format!("approve {blocked}")).await["status"], "APPROVED");

    let hash = admin.data(&format!("show {blocked}")).await["proofHash"].take();
    let approved = admin.run(0, "list --status APPROVED --csv").await.stdout;
    assert!(approved.contains(&format!(r#","requester",{hash},"#)), "{approved}");
    let csv = admin.run(0, "list --search DESK --since 2020-01-01 --csv").await.stdout;
    assert!(
        csv.starts_with("\u{feff}\"id\",") && csv.ends_with(",650,\"'123\"\r\n") && csv.lines().count() == 2,
        "{csv}"
    );
    assert!(admin.run(0, "audit --csv").await.stdout.starts_with("number,at,"));
    assert!(
        admin
            .run(0, "audit --csv --excel --delimiter semicolon")
            .await
            .stdout
            .starts_with("\u{feff}\"number\";")
    );
}
