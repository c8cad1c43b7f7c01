//! Tests events that people sign with their own keys, and proofs that are verified without a node.
//!
//! A proof is verified against pinned keys, and tampering is reported with its location.

use std::sync::Arc;

use bowline_approvals::proof::{Flaw, Pins, hash_of_document, page, verify};
use bowline_approvals::{
    Action, Actor, ApprovalApiError, EventPosition, Instance, Method, NewApprovalInstance, Objection, Record,
    ReviewedState, Roles,
};
use bowline_conformance::events::{agent_key, at, signer};
use bowline_conformance::{TestDatabase, TestEngine};
use bowline_types::{AgentId, StreamId};
use bowline_ves::{Draft, Hash, SecretKey, sign_envelope};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::rig::{
    APPROVED, ApprovalsFixture, PENDING, REJECTED, definition, purchase_workflow, to_legacy_stored_form,
};

/// Signs the event contained in a `SIGNATURE_REQUIRED` error. Returns the approval's ID and the signed event.
fn sign_required_event(refused: &ApprovalApiError, key: &SecretKey) -> (Uuid, String) {
    assert_eq!((refused.status(), refused.code()), (428, "SIGNATURE_REQUIRED"));
    let event = &refused.details().unwrap()["event"];
    let text = |name: &str| event[name].as_str().unwrap().to_owned();
    let draft = Draft {
        stream: StreamId::new(text("tenant_id").parse().unwrap(), text("store_id").parse().unwrap()),
        event_id: text("event_id").parse().unwrap(),
        source_agent_id: text("source_agent_id").parse().unwrap(),
        agent_key_id: event["agent_key_id"].as_u64().unwrap().try_into().unwrap(),
        entity_type: text("entity_type"),
        entity_id: text("entity_id"),
        event_type: text("event_type"),
        created_at: text("created_at"),
        payload: text("payload").into(),
        command_id: None,
        base_version: event["base_version"].as_u64(),
    };
    (draft.entity_id.parse().unwrap(), sign_envelope(draft, key).unwrap().to_json())
}

pub(crate) async fn self_signed_events_are_accepted_only_once(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let key = agent_key();
    let ann = rig.person_with("ann", &["REQUESTER"], Some(key.public())).await.1;
    let bob = rig.person("bob", &["APPROVER"]).await;
    rig.person("cat", &["APPROVER"]).await;
    let workflow = rig.publish().await;
    let new =
        NewApprovalInstance { workflow_id: workflow.id, title: "A printer".to_owned(), data: json!({}) };
    let (id, event) = sign_required_event(&rig.service.start(&ann, new).await.unwrap_err(), &key);
    let padded = " ".repeat(1 << 20) + &event;
    assert_eq!(rig.service.submit_signed_event(&ann, id, &padded).await.unwrap_err().status(), 413);
    assert_eq!(rig.service.submit_signed_event(&ann, id, &event).await.unwrap().status(), "DRAFT");

    let (_, event) = sign_required_event(&rig.decide(&ann, id, PENDING).await.unwrap_err(), &key);
    let other_key = SecretKey::from_seed([8; 32]);
    let (_, forged) = sign_required_event(&rig.decide(&ann, id, PENDING).await.unwrap_err(), &other_key);
    assert_eq!(
        rig.service.submit_signed_event(&ann, id, &forged).await.unwrap_err().code(),
        "EVENT_REJECTED"
    );
    assert_eq!(rig.service.submit_signed_event(&bob, id, &event).await.unwrap_err().status(), 403);
    assert_eq!(
        rig.service.submit_signed_event(&ann, Uuid::new_v4(), &event).await.unwrap_err().status(),
        400
    );
    assert_eq!(rig.service.submit_signed_event(&ann, id, &event).await.unwrap().status(), "PENDING_APPROVAL");
    let replayed = rig.service.submit_signed_event(&ann, id, &event).await.unwrap_err();
    assert_eq!((replayed.status(), replayed.code()), (409, "TRANSITION_NOT_ALLOWED"));
    assert_eq!(rig.service.instance(&ann, id).await.unwrap().version, 2);
}

pub(crate) async fn signature_is_rejected_after_state_is_reentered(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let key = agent_key();
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let bob = rig.person_with("bob", &["APPROVER"], Some(key.public())).await.1;
    let cat = rig.person("cat", &["APPROVER"]).await;
    let workflow = rig.publish().await;
    let id = rig.submit_purchase(&ann, &workflow).await.id;
    let (_, event) = sign_required_event(&rig.decide(&bob, id, APPROVED).await.unwrap_err(), &key);
    // The approval returns to the same state before the signed event is submitted.
    rig.decide(&cat, id, REJECTED).await.unwrap();
    rig.service.act(&ann, id, Action::Resubmit { data: None }).await.unwrap();
    rig.decide(&ann, id, PENDING).await.unwrap();
    let refused = rig.service.submit_signed_event(&bob, id, &event).await.unwrap_err();
    assert_eq!((refused.status(), refused.code()), (409, "TRANSITION_NOT_ALLOWED"));
    assert_eq!(rig.service.instance(&ann, id).await.unwrap().votes, []);
}

/// Returns a draft approval with one comment. `is_legacy` starts it in the format of an earlier release.
fn draft_with_comment(text: &str, is_legacy: bool) -> Instance {
    let definition = definition(to_legacy_stored_form(purchase_workflow()));
    let by = Actor {
        id: AgentId::from_bytes([1; 16]),
        name: "ann".to_owned(),
        roles: Roles::from(["REQUESTER".to_owned()]),
        key: agent_key().public(),
        method: Method::Password,
    };
    let head = (!is_legacy).then_some(Hash::ZERO);
    let seen = ReviewedState {
        version: 0,
        visit: 0,
        workflow: definition.hash(),
        documents: Vec::new(),
        head,
        data: None,
    };
    let action = Action::Start {
        workflow_id: Uuid::nil(),
        workflow_version: 1,
        definition: Box::new(definition),
        title: "A printer".to_owned(),
        data: json!({}),
    };
    let place = |version: u64, record: &Record| EventPosition {
        version,
        number: version,
        at: at(0),
        payload: hash_of_document(serde_json::to_string(record).unwrap().as_bytes()),
        bytes: 0,
    };
    let start_record = Record {
        actor: by.clone(),
        on_behalf_of: None,
        seen,
        action,
        wallet: None,
        affiliation: None,
        passkey: None,
    };
    let mut instance = Instance::begin(Uuid::nil(), &start_record, place(1, &start_record)).unwrap();
    let action = Action::Comment { text: text.to_owned() };
    let comment_record = Record {
        actor: by,
        on_behalf_of: None,
        seen: instance.seen(),
        action,
        wallet: None,
        affiliation: None,
        passkey: None,
    };
    instance.take(&comment_record, place(2, &comment_record)).unwrap();
    instance
}

#[test]
fn signature_covers_the_whole_preceding_history() {
    let submitted = |instance: &Instance| {
        let action = Action::Transition { to_state: PENDING, comment: None };
        let by = Actor {
            id: instance.requester.id,
            name: instance.requester.name.clone(),
            roles: Roles::from(["REQUESTER".to_owned()]),
            key: agent_key().public(),
            method: Method::OwnKey,
        };
        Record {
            actor: by,
            on_behalf_of: None,
            seen: instance.seen(),
            action,
            wallet: None,
            affiliation: None,
            passkey: None,
        }
    };
    let cheap = draft_with_comment("for 700", false);
    let dear = draft_with_comment("for 7000", false);
    let signed = submitted(&cheap);
    assert_eq!((cheap.judge(&signed), dear.judge(&signed)), (Ok(()), Err(Objection::Stale)));
    // Approvals started by an earlier release still work.
    let legacy = draft_with_comment("for 700", true);
    assert_eq!((legacy.head, legacy.judge(&submitted(&legacy))), (None, Ok(())));
    assert_eq!(legacy.judge(&signed), Err(Objection::Stale));
}

/// Marks the organization's commitments as anchored, or clears the marks as a chain reorganization would.
async fn set_anchored(database: &TestDatabase, is_anchored: bool) {
    let now = if database.engine() == TestEngine::Sqlite { "1" } else { "now()" };
    let marks = match is_anchored {
        true => format!("chain_id = 8453, chain_block_number = 7, anchored_at = {now}"),
        false => "chain_id = NULL, chain_block_number = NULL, anchored_at = NULL".to_owned(),
    };
    database.execute(&format!("UPDATE ves_commitments SET {marks}")).await;
}

pub(crate) async fn proof_omits_anchors_removed_by_a_reorg(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let ann = rig.person("ann", &["REQUESTER"]).await;
    for name in ["bob", "cat"] {
        rig.person(name, &["APPROVER"]).await;
    }
    let workflow = rig.publish().await;
    let id = rig.submit_purchase(&ann, &workflow).await.id;
    rig.service.prove(&ann, id, true).await.unwrap();
    for is_anchored in [false, true, false] {
        set_anchored(&database, is_anchored).await;
        let proof = serde_json::to_string(&rig.service.prove(&ann, id, false).await.unwrap()).unwrap();
        let proven = verify(&proof, &Pins::default()).unwrap();
        assert_eq!(proven.anchors.iter().any(|anchor| anchor.chain_id == 8453), is_anchored);
        assert_eq!(proven.steps.len(), 2, "the chain changes nothing of the approval");
    }
}

pub(crate) async fn proof_verification_detects_changes_and_omissions(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let bob = rig.person("bob", &["APPROVER"]).await;
    let cat = rig.person("cat", &["APPROVER"]).await;
    let workflow = rig.publish().await;
    let id = rig.submit_purchase(&ann, &workflow).await.id;
    rig.service.act(&bob, id, Action::Comment { text: "=1+1 <script>".to_owned() }).await.unwrap();
    for who in [&bob, &cat] {
        rig.decide(who, id, APPROVED).await.unwrap();
    }
    assert_eq!(rig.service.prove(&ann, id, false).await.unwrap_err().code(), "NOT_COMMITTED");
    let mut proof = rig.service.prove(&ann, id, true).await.unwrap();
    let text = serde_json::to_string(&proof).unwrap();
    let trusted = Pins { sequencer_keys: vec![signer().key.public()], roots: Vec::new() };
    let proven = verify(&text, &trusted).unwrap();
    assert_eq!((proven.instance.status(), proven.steps.len()), ("APPROVED", 5));
    assert_eq!(proven.instance, rig.service.instance(&ann, id).await.unwrap());

    let place = |text: &str| match verify(text, &trusted) {
        Err(Flaw::Event { place, problem }) => (place, problem),
        other => panic!("{other:?}"),
    };
    assert_eq!(place(&text.replace("A printer", "A Printer")).0, 1);
    assert_eq!(place(&text.replace("<script>", "<scripT>")).0, 3);
    // Adding a field to the signed data, or changing one, invalidates the proof.
    let with = |pointer: &str, member: &str, value: Value| {
        let mut file: Value = serde_json::from_str(&text).unwrap();
        file.pointer_mut(pointer).unwrap()[member] = value;
        verify(&file.to_string(), &trusted)
    };
    assert!(with("", "format", json!("bowline-approval-proof/1")).is_ok());
    for (pointer, member, value) in [
        ("/events/1/event", "approved_by", json!("eve")),
        ("/events/1/event", "command_id", json!(Uuid::nil())),
        ("/events/1/event", "base_version", json!(7)),
        ("/events/1/event", "sequence_number", json!(9_000)),
        ("/events/1/event", "sequenced_at", json!("2020-01-01T00:00:00Z")),
        ("/commitments/0", "approved_by", json!("eve")),
    ] {
        assert!(with(pointer, member, value).is_err(), "{pointer}/{member}");
    }
    let version = signer().key_version.to_string();
    let other = json!(agent_key().public());
    assert!(with("/sequencer_keys", &version, other.clone()).is_err());
    let twice = format!(r#""sequencer_keys":{{"9":{other},"9":{other}}}"#);
    let keys = format!(r#""sequencer_keys":{}"#, json!(proof.sequencer_keys));
    assert!(matches!(verify(&text.replace(&keys, &twice), &trusted), Err(Flaw::Unreadable(_))));
    let html = page(&proven, &hash_of_document(text.as_bytes()), &trusted);
    assert!(html.contains("=1+1 &lt;script&gt;") && !html.contains("<script"), "{html}");
    set_anchored(&database, true).await;
    let anchored = serde_json::to_string(&rig.service.prove(&ann, id, false).await.unwrap()).unwrap();
    let anchors = verify(&anchored, &trusted).unwrap().anchors;
    assert!(anchors.iter().all(|anchor| anchor.chain_id == 8453) && !anchors.is_empty(), "{anchors:?}");
    let wrong_key = Pins { sequencer_keys: vec![agent_key().public()], roots: Vec::new() };
    assert!(matches!(verify(&text, &wrong_key), Err(Flaw::Event { place: 1, .. })));
    let of_others = Pins { sequencer_keys: Vec::new(), roots: vec![Hash::ZERO] };
    assert!(matches!(verify(&text, &of_others), Err(Flaw::Commitment(_))));
    assert!(matches!(verify("{}", &trusted), Err(Flaw::Unreadable(_))));

    proof.events.remove(2);
    let (cut, problem) = place(&serde_json::to_string(&proof).unwrap());
    assert!(cut == 3 && problem.contains("the proof has 2 before it"), "{cut}: {problem}");
}
