//! Tests the limits on an approval's history, on the people in an organization, and on delegations to one
//! person.
//!
//! At each limit, the next entry is rejected and the existing ones keep working.

use std::sync::Arc;

use bowline_approvals::proof::{Pins, verify};
use bowline_approvals::{Action, NewApprovalInstance, NewPerson};
use bowline_conformance::events::at;
use bowline_conformance::{TestDatabase, TestEngine};
use bowline_types::Timestamp;
use serde_json::json;

use crate::people::assert_exactly_one_succeeds;
use crate::rig::{APPROVED, ApprovalsFixture, PENDING};

const HOUR: i64 = 3_600_000_000;

/// The maximum number of delegations to one person, and of people in one organization.
const DELEGATORS_MAX: usize = 20;
const PEOPLE_MAX: u32 = 10_000;

pub(crate) async fn request_at_its_history_size_limit_accepts_decisions_and_its_proof_verifies(
    database: Arc<TestDatabase>,
) {
    let rig = ApprovalsFixture::new(&database).await;
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let bob = rig.person("bob", &["APPROVER"]).await;
    let cat = rig.person("cat", &["APPROVER"]).await;
    let workflow = rig.publish().await;
    let new =
        NewApprovalInstance { workflow_id: workflow.id, title: "A printer".to_owned(), data: json!({}) };
    let id = rig.service.start(&ann, new).await.unwrap().id;
    let data = json!({ "amount": 700, "note": "x".repeat(60_000) });
    let refused = loop {
        match rig.service.act(&ann, id, Action::Change { data: data.clone() }).await {
            Ok(changed) => assert!(changed.version < 200, "nothing limits the history"),
            Err(refused) => break refused,
        }
    };
    assert_eq!((refused.status(), refused.code()), (409, "TRANSITION_NOT_ALLOWED"));
    assert!(refused.message().contains("8 MiB of events"), "{}", refused.message());
    rig.decide(&ann, id, PENDING).await.unwrap();
    rig.decide(&bob, id, APPROVED).await.unwrap();
    assert_eq!(rig.decide(&cat, id, APPROVED).await.unwrap().status(), "APPROVED");
    let proof = serde_json::to_string(&rig.service.prove(&ann, id, true).await.unwrap()).unwrap();
    assert!(proof.len() < 10 << 20, "{} bytes", proof.len());
    assert_eq!(verify(&proof, &Pins::default()).unwrap().instance.status(), "APPROVED");
}

pub(crate) async fn delegations_to_one_person_are_limited(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let (dan_id, _) = rig.person_with("dan", &[], None).await;
    let until = Timestamp::from_micros(at(0).micros() + HOUR);
    let mut absent = Vec::new();
    for number in 0..DELEGATORS_MAX {
        let person = rig.person(&format!("absent-{number}"), &[]).await;
        rig.service.delegate(&person, Some((dan_id, until))).await.unwrap();
        absent.push(person);
    }
    let next = rig.person("next", &[]).await;
    let refused = rig.service.delegate(&next, Some((dan_id, until))).await.unwrap_err();
    assert_eq!((refused.status(), refused.code()), (409, "DELEGATE_BUSY"));
    // An existing delegation can be renewed, and ending it frees a slot.
    rig.service.delegate(&absent[0], Some((dan_id, until))).await.unwrap();
    rig.service.delegate(&absent[0], None).await.unwrap();
    assert_exactly_one_succeeds(
        "DELEGATE_BUSY",
        [&next, &absent[0]].map(|person| rig.service.delegate(person, Some((dan_id, until)))),
    )
    .await;
}

pub(crate) async fn people_per_organization_are_limited(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    rig.person("ann", &["REQUESTER"]).await;
    let id = match database.engine() {
        TestEngine::Sqlite => "CAST(printf('%016d', n) AS BLOB)",
        TestEngine::Postgres => "md5(n::text)::uuid",
    };
    // Insert copies of the only person directly with SQL.
    let copies = PEOPLE_MAX - 2;
    database
        .execute(&format!(
            "WITH RECURSIVE copies (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM copies WHERE n < {copies})
             INSERT INTO approval_people (tenant_id, person_id, login, person)
             SELECT tenant_id, {id}, 'copy-' || n, person FROM approval_people CROSS JOIN copies"
        ))
        .await;
    let bob = || NewPerson {
        login: "bob".to_owned(),
        name: "Bob".to_owned(),
        roles: ["APPROVER".to_owned()].into(),
        password: None,
        public_key: None,
    };
    let operator = rig.service.operator(rig.tenant_id);
    let add = |login: &str| rig.service.add_person(&operator, NewPerson { login: login.to_owned(), ..bob() });
    assert_exactly_one_succeeds("TOO_MANY_PEOPLE", ["first", "second"].into_iter().map(add)).await;
    let refused = rig.service.add_person(&operator, bob()).await.unwrap_err();
    assert_eq!((refused.status(), refused.code()), (409, "TOO_MANY_PEOPLE"));
    let other = rig.service.operator(bowline_types::TenantId::random());
    rig.service.add_person(&other, bob()).await.unwrap();
}
