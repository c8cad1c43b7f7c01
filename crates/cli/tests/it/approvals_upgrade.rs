//! Upgrades a store written by commit 612256ba, which reported every terminal state without `outcome` as APPROVED.
//!
//! `tests/fixtures/legacy-outcomes` holds that binary's SQLite file, the same scenario as `pg_dump --inserts` wrote it, and
//! its proof of the rejected request. Each request's title says what happened to it. The files never change.
//! `tests/fixtures/doubtful-results` holds the same for commit 56ddd547, which has the approval rules of release 0.3.0.

use std::io::Read as _;
use std::sync::Arc;

use flate2::read::GzDecoder;
use serde_json::json;

use crate::approvals::{ApprovalsTestOrganization, SETTINGS, decide};
use crate::approvals_decisions::{perform_action, vote};
use crate::approvals_lists::{REQUESTS, doctor_command, field_values, titles};
use crate::node::bowline;
use crate::site::{TestEnvironment, until};

const ORGANIZATION: &str = "11111111-1111-4111-8111-111111111111";
const SECRET: &str = "  secrets_key: the-secret-of-the-legacy-outcomes-fixture\n";

fn unpack(packed: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    GzDecoder::new(packed).read_to_end(&mut bytes).unwrap();
    bytes
}

async fn restore(site: &TestEnvironment, sqlite: &[u8], postgres: &[u8]) {
    if site.database_url().is_some() {
        site.start_unmigrated().await;
        let dump = unpack(postgres);
        site.execute(&String::from_utf8(dump).unwrap()).await;
        site.expire_leases().await;
    } else {
        std::fs::create_dir_all(site.path("data")).unwrap();
        site.write("data/bowline.db", unpack(sqlite));
    }
}

pub(crate) async fn upgrade_corrects_requests_wrongly_stored_as_approved(site: Arc<TestEnvironment>) {
    let sqlite = include_bytes!("../fixtures/legacy-outcomes/bowline.db.gz");
    restore(&site, sqlite, include_bytes!("../fixtures/legacy-outcomes/bowline.sql.gz")).await;
    let node = site.node_spec("data").config(&format!("{SETTINGS}{SECRET}")).start().await;
    let org = ApprovalsTestOrganization::new(&node, ORGANIZATION.parse().unwrap()).await;
    let admin = org.admin_api();
    assert_eq!(titles(&admin, "?status=APPROVED").await, ["approved"]);
    for title in ["rejected", "cancelled", "expired", "undetermined"] {
        until(async || titles(&admin, &format!("?status={}", title.to_uppercase())).await == [title]).await;
    }
    let approver = org.user_api("approver").await;
    assert!(titles(&approver, "?status=DRAFT").await.is_empty());

    // The fixture had no chain, so a registration is added to one row.
    let hash = bowline_ves::Hash::ZERO;
    let at = "2025-01-01T00:00:00Z";
    let registration = json!({
        "sent": { "chain": "casper-test", "transaction": hash, "fingerprint": hash, "madeAt": at, "expiresAt": at },
        "settled": [{ "type": "registered", "block": hash }, at], "tries": 1,
    });
    let title = r#""title":"cancelled""#;
    let body = format!(r#"replace(body, '{title}', '{title},"registration":{registration}')"#);
    site.execute_on_store("data", &format!("UPDATE approval_entries SET body = {body}")).await;

    let folder = site.path("");
    let run = async |line: &str| bowline(&folder, &line.split_whitespace().collect::<Vec<_>>()).await;
    let doctor =
        run(&format!("--url {} {}", node.address(), doctor_command(&site, "approvals_outcome"))).await;
    let report = &doctor.assert_exit_code(1).stdout;
    let all = admin.get(REQUESTS).await.json();
    for (id, title) in field_values(&all, "id").iter().zip(field_values(&all, "title")) {
        let is_listed = report.lines().any(|line| line.contains(id) && line.contains(&title.to_uppercase()));
        assert_eq!(
            is_listed,
            !["approved", "pending", "draft"].contains(&title.as_str()),
            "{title}: {report}"
        );
    }
    assert!(report.contains("is CANCELLED; registered as approved on chain casper-test"), "{report}");
    assert!(report.contains(r#"workflow "More ends" has no outcome for state 50"#), "{report}");

    // A request that was open continues, and only the new decision is announced.
    let pending = field_values(&admin.get(&format!("{REQUESTS}?q=pending")).await.json(), "id").concat();
    assert_eq!(decide(&approver, &pending, 11).await.1["data"]["status"], "REJECTED");
    let announced = async || {
        let trail = admin.get("/api/v1/audit?limit=100").await.json();
        let lines =
            trail["data"].as_array().unwrap().iter().filter(|line| line["entityType"] == "approval_outcome");
        lines.map(|line| json!([line["entityId"], line["eventType"]])).collect::<Vec<_>>()
    };
    until(async || announced().await == [json!([pending, "approval.rejected"])]).await;

    site.write("proof.json", unpack(include_bytes!("../fixtures/legacy-outcomes/rejected.json.gz")));
    let verified = run("verify approval proof.json --unpinned").await;
    assert!(
        verified.assert_exit_code(0).stdout.contains("APPROVED for this request; it is REJECTED"),
        "{verified:?}"
    );
    assert!(verified.stdout.contains("amount: 300"), "{verified:?}");
}

pub(crate) async fn upgrade_keeps_questionable_approval_outcomes_and_doctor_reports_them(
    site: Arc<TestEnvironment>,
) {
    let sqlite = include_bytes!("../fixtures/doubtful-results/bowline.db.gz");
    restore(&site, sqlite, include_bytes!("../fixtures/doubtful-results/bowline.sql.gz")).await;
    let node = site.node_spec("data").config(&format!("{SETTINGS}{SECRET}")).start().await;
    let org = ApprovalsTestOrganization::new(&node, ORGANIZATION.parse().unwrap()).await;
    let admin = org.admin_api();
    let doctor = async |check: &str| {
        let line = format!("--url {} {}", node.address(), doctor_command(&site, check));
        bowline(&site.path(""), &line.split_whitespace().collect::<Vec<_>>()).await.stdout
    };
    until(async || doctor("approvals_outcome").await.contains("stand-in")).await;
    let report = doctor("approvals_outcome").await;
    let flagged = [
        ("seats", "a stand-in counted under several rules"),
        ("reopened", "replaced or retired"),
        ("old-draft", "replaced or retired"),
        ("leaver", "requester was deactivated"),
        ("manager", "previous manager"),
        ("other-key", "changed or reopened by API key"),
    ];
    for (title, concern) in flagged {
        let start = format!("{title:?} is APPROVED");
        assert!(
            report.lines().any(|line| line.contains(&start) && line.contains(concern)),
            "{title}: {report}"
        );
    }
    assert!(!report.contains("sound-") && !report.contains("open-"), "{report}");
    let stuck = doctor("approvals_stuck").await;
    assert!(stuck.contains("open-leaver") && stuck.contains("open-manager"), "{stuck}");

    // Requests that were open at the upgrade follow the current rules.
    let id = async |title: &str| {
        field_values(&admin.get(&format!("{REQUESTS}?q={title}")).await.json(), "id").concat()
    };
    let seats = id("open-seats").await;
    let deputy = org.user_api("deputy").await;
    let finance = org.user_api("finance-1").await;
    assert_eq!(vote(&deputy, &seats, 10).await, "TRANSITION_NOT_ALLOWED");
    let me = deputy.get("/api/v1/users/me").await.json();
    perform_action(&admin, &seats, "reassign", json!({"userIds": [me["data"]["id"]], "reason": "Absence"}))
        .await;
    assert_eq!(
        [vote(&deputy, &seats, 10).await, vote(&finance, &seats, 10).await],
        ["PENDING_APPROVAL", "APPROVED"]
    );

    let inbox = finance.get(&format!("{REQUESTS}/my-assigned?q=open-leaver")).await.json();
    assert_eq!(field_values(&inbox, "blockedReason"), ["the requester has been deactivated"]);
    let leaver = id("open-leaver").await;
    assert_eq!(
        [vote(&finance, &leaver, 10).await, vote(&finance, &leaver, 11).await],
        ["REQUESTER_DEACTIVATED", "REJECTED"]
    );

    let moved = id("open-manager").await;
    assert_eq!(vote(&org.user_api("previous").await, &moved, 10).await, "NOT_FOUND");
    assert_eq!(vote(&org.user_api("current").await, &moved, 10).await, "APPROVED");
    assert_eq!(
        perform_action(&admin, &id("open-trigger").await, "update-data", json!({"data": {}})).await,
        "FORBIDDEN"
    );
    assert!(!doctor("approvals_outcome").await.contains("open-"));
}
