//! Tests the ways in which people sign in without an administrator knowing their passwords.
//!
//! These are invitations, wallets and identity providers. Each one resolves to a person.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bowline_approvals::proof::{Pins, Proven, verify};
use bowline_approvals::{
    Action, ApprovalApiError, NewPerson, PersonChange, WalletChallengeResponse, approvals_stream,
};
use bowline_conformance::TestDatabase;
use bowline_conformance::events::at;
use bowline_types::Timestamp;
use casper_types::{AsymmetricType as _, PublicKey, SecretKey};
use futures_util::future::join_all;
use serde_json::json;

use crate::rig::{APPROVED, ApprovalsFixture, PASSWORD, build_service, definition, purchase_workflow};

const CLIENT_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

pub(crate) async fn invitation_can_be_accepted_only_once(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let operator = rig.service.operator(rig.tenant_id);
    let new = NewPerson {
        login: "ann".to_owned(),
        name: "Ann".to_owned(),
        roles: ["REQUESTER".to_owned()].into(),
        password: None,
        public_key: None,
    };
    let ann = rig.service.add_person(&operator, new).await.unwrap();
    let sign_in = async || rig.service.sign_in(rig.tenant_id, "ann", PASSWORD, CLIENT_ADDRESS).await;
    assert_eq!(sign_in().await.unwrap_err().status(), 401, "ann has no password yet");

    let (first, _) = rig.service.invite(&operator, ann).await.unwrap();
    let (token, until) = rig.service.invite(&operator, ann).await.unwrap();
    let accept = async |token: &str, password: &str| {
        rig.service.accept_invitation(token, password, CLIENT_ADDRESS).await
    };
    assert_eq!(accept(first.reveal(), PASSWORD).await.unwrap_err().status(), 401, "another one followed");
    assert_eq!(accept(token.reveal(), "short").await.unwrap_err().status(), 400);
    let signed_in = accept(token.reveal(), PASSWORD).await.unwrap();
    assert_eq!(signed_in.person, ann);
    assert!(rig.service.authenticate_session(signed_in.token.reveal()).await.is_ok());
    assert_eq!(accept(token.reveal(), "another good password").await.unwrap_err().status(), 401);
    let ann_herself =
        rig.service.authenticate_session(sign_in().await.unwrap().token.reveal()).await.unwrap();
    assert_eq!(rig.service.invite(&ann_herself, ann).await.unwrap_err().status(), 403);

    let (late, _) = rig.service.invite(&operator, ann).await.unwrap();
    assert!(until > at(0));
    rig.clock.set(until);
    assert_eq!(accept(late.reveal(), PASSWORD).await.unwrap_err().status(), 401, "it is too old");
}

pub(crate) async fn wallet_challenge_can_be_used_only_once(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let secret = SecretKey::secp256k1_from_bytes([7; 32]).unwrap();
    let key = PublicKey::from(&secret);
    let new = NewPerson {
        login: key.to_hex_string(),
        name: "Ann".to_owned(),
        roles: ["REQUESTER".to_owned()].into(),
        password: None,
        public_key: None,
    };
    let operator = rig.service.operator(rig.tenant_id);
    // A small-order key and a non-canonical encoding of a key. No wallet could sign in with either.
    for weak in [format!("01{}", "00".repeat(32)), format!("01f0{}7f", "ff".repeat(30))] {
        let refused =
            rig.service.add_person(&operator, NewPerson { login: weak.clone(), ..new.clone() }).await;
        let refused = refused.unwrap_err();
        assert_eq!((refused.status(), refused.code()), (400, "VALIDATION_ERROR"), "{weak}");
        assert_eq!(rig.service.challenge(rig.tenant_id, &weak).unwrap_err().code(), refused.code(), "{weak}");
    }
    let ann = rig.service.add_person(&operator, new).await.unwrap();
    let answer = |tenant_id| {
        let challenge = rig.service.challenge(tenant_id, &key.to_hex_string()).unwrap();
        let signed = casper_types::sign(format!("Casper Message:\n{}", challenge.message), &secret, &key);
        let answer = WalletChallengeResponse {
            public_key: key.to_hex_string(),
            nonce: challenge.nonce,
            signature: signed.to_hex(),
        };
        (answer, challenge.until)
    };
    let sign_in = async |answer: &WalletChallengeResponse| {
        rig.service
            .sign_in_by_wallet(rig.tenant_id, answer, CLIENT_ADDRESS)
            .await
            .map_err(|refusal| refusal.status())
    };
    let (first, _) = answer(rig.tenant_id);
    assert_eq!(sign_in(&first).await.unwrap().person, ann);
    assert_eq!(sign_in(&first).await.unwrap_err(), 401, "it is used");
    let change = PersonChange { password: Some(PASSWORD.to_owned()), ..PersonChange::default() };
    rig.service.change_person(&operator, ann, change).await.unwrap();
    assert_eq!(sign_in(&first).await.unwrap_err(), 401, "it stays used when ann is signed out");
    let (of_others, _) = answer(bowline_types::TenantId::random());
    assert_eq!(sign_in(&of_others).await.unwrap_err(), 401, "another organization's");
    let (late, until) = answer(rig.tenant_id);
    rig.clock.set(until);
    assert_eq!(sign_in(&late).await.unwrap_err(), 401, "it is too old");
}

pub(crate) async fn wallet_signature_is_bound_to_one_decision(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let secret = SecretKey::secp256k1_from_bytes([9; 32]).unwrap();
    let key = PublicKey::from(&secret);
    let bob = rig.person(&key.to_hex_string(), &["APPROVER"]).await;
    let cat = rig.person("cat", &["APPROVER"]).await;
    let workflow = rig.publish().await;
    let first = rig.submit_purchase(&ann, &workflow).await.id;
    let second = rig.submit_purchase(&ann, &workflow).await.id;
    let sign = |text: &str| casper_types::sign(format!("Casper Message:\n{text}"), &secret, &key).to_hex();
    let approve = || Action::Transition { to_state: APPROVED, comment: Some("fine".to_owned()) };
    let decide = async |id, signature: &str| {
        let decided = rig.service.act_with_wallet(&bob, id, approve(), signature.to_owned()).await;
        decided.map_err(|refusal| (refusal.status(), refusal.code()))
    };

    let (public_key, text) = rig.service.wallet_signing_text(&bob, first, approve()).await.unwrap();
    assert!(public_key == key.to_hex_string() && text.contains(&first.to_string()), "{text}");
    let signature = sign(&text);
    let refused = Err((409, "TRANSITION_NOT_ALLOWED"));
    assert_eq!(decide(second, &signature).await.map(drop), refused, "it is another approval's");
    assert_eq!(decide(first, &sign("another text")).await.map(drop), refused);
    rig.service.act(&cat, first, Action::Comment { text: "wait".to_owned() }).await.unwrap();
    assert_eq!(decide(first, &signature).await.map(drop), refused, "something was said since");
    let (_, text) = rig.service.wallet_signing_text(&bob, first, approve()).await.unwrap();
    assert_eq!(decide(first, &sign(&text)).await.unwrap().votes.len(), 1);
    assert_eq!(
        rig.service.wallet_signing_text(&cat, first, approve()).await.unwrap_err().code(),
        "NO_WALLET"
    );

    // The proof file alone is also enough to verify the wallet's signature.
    let proof = serde_json::to_string(&rig.service.prove(&ann, first, true).await.unwrap()).unwrap();
    let proven = verify(&proof, &Pins::default()).unwrap();
    assert_eq!(proven_wallets(&proven), [key.to_hex_string()]);
}

pub(crate) async fn wallet_only_transition_rejects_other_methods(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let secret = SecretKey::ed25519_from_bytes([9; 32]).unwrap();
    let key = PublicKey::from(&secret);
    let mut signed = purchase_workflow();
    signed["transitions"][1]["quorum"] = json!(1);
    signed["transitions"][1]["needsWallet"] = json!(true);
    let admin = rig.person("admin", &["ADMIN", "SENIOR", "APPROVER"]).await;
    let refused = rig.service.publish(&admin, None, definition(signed.clone())).await.unwrap_err();
    assert!(refused.message().contains("a wallet and one of the roles APPROVER"), "{refused:?}");
    let bob = rig.person(&key.to_hex_string(), &["APPROVER"]).await;
    let workflow = rig.service.publish(&admin, None, definition(signed)).await.unwrap();
    let id = rig.submit_purchase(&ann, &workflow).await.id;

    // The node holds bob's key and could sign with it, but that is not a wallet signature.
    let refused = rig.decide(&bob, id, APPROVED).await.unwrap_err();
    assert_eq!((refused.status(), refused.code()), (409, "TRANSITION_NOT_ALLOWED"));
    assert!(refused.message().contains("needs the signature of the person's wallet"), "{refused:?}");
    let approve = || Action::Transition { to_state: APPROVED, comment: None };
    let (_, text) = rig.service.wallet_signing_text(&bob, id, approve()).await.unwrap();
    let signature = casper_types::sign(format!("Casper Message:\n{text}"), &secret, &key).to_hex();
    let approved = rig.service.act_with_wallet(&bob, id, approve(), signature).await.unwrap();
    assert_eq!(approved.status(), "APPROVED");
}

fn proven_wallets(proven: &Proven) -> Vec<String> {
    proven.steps.iter().filter_map(|step| step.wallet.clone()).collect()
}

fn new_person(login: &str) -> NewPerson {
    NewPerson {
        login: login.to_owned(),
        name: "Buyer".to_owned(),
        roles: [].into(),
        password: None,
        public_key: None,
    }
}

/// Asserts that exactly one of the concurrent requests succeeds, and that the others fail with `code`.
pub(crate) async fn assert_exactly_one_succeeds<T>(
    code: &str,
    requests: impl IntoIterator<Item: Future<Output = Result<T, ApprovalApiError>>>,
) {
    let results = join_all(requests).await;
    let codes: Vec<_> =
        results.iter().filter_map(|result| result.as_ref().err()).map(ApprovalApiError::code).collect();
    assert_eq!(codes, vec![code; results.len() - 1]);
}

pub(crate) async fn concurrent_changes_preserve_invariants_and_audit_trail(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    // Only PostgreSQL is shared between processes.
    let other = match database.engine() {
        bowline_conformance::TestEngine::Sqlite => rig.service.clone(),
        bowline_conformance::TestEngine::Postgres => build_service(&database.open().await, &rig.clock).await,
    };
    let services = [&rig.service, &other];
    let operator = rig.service.operator(rig.tenant_id);
    let admins =
        [rig.person_with("first", &["ADMIN"], None).await, rig.person_with("second", &["ADMIN"], None).await];
    let invited = rig.service.add_person(&operator, new_person("invited")).await.unwrap();
    let (token, _) = rig.service.invite(&operator, invited).await.unwrap();
    let events = async || rig.store.head(approvals_stream(rig.tenant_id)).await.unwrap().unwrap().head;
    let before = events().await;

    assert_exactly_one_succeeds(
        "DUPLICATE_ENTRY",
        (0..4).map(|n| services[n % 2].add_person(&operator, new_person("buyer"))),
    )
    .await;
    assert_eq!(events().await, before + 1);
    assert_exactly_one_succeeds(
        "UNAUTHORIZED",
        services.map(|service| service.accept_invitation(token.reveal(), PASSWORD, CLIENT_ADDRESS)),
    )
    .await;
    assert_eq!(events().await, before + 3, "one new password and one sign-in");
    let until = Timestamp::from_micros(at(0).micros() + 1_000_000);
    assert_exactly_one_succeeds(
        "DELEGATE_AWAY",
        [0, 1].map(|n| services[n].delegate(&admins[n].1, Some((admins[1 - n].0, until)))),
    )
    .await;
    let demotion = || PersonChange { roles: Some([].into()), ..PersonChange::default() };
    assert_exactly_one_succeeds(
        "FORBIDDEN",
        [0, 1].map(|n| services[n].change_person(&admins[n].1, admins[1 - n].0, demotion())),
    )
    .await;
    assert_eq!(events().await, before + 5);

    let set_active = |is_active| {
        other.change_person(
            &operator,
            invited,
            PersonChange { is_active: Some(is_active), ..PersonChange::default() },
        )
    };
    let (session, changed) = tokio::join!(
        rig.service.sign_in(rig.tenant_id, "invited", PASSWORD, CLIENT_ADDRESS),
        set_active(false)
    );
    changed.unwrap();
    assert_eq!(events().await, before + 6 + u64::from(session.is_ok()), "a failed sign-in leaves no event");
    set_active(true).await.unwrap();
    if let Ok(session) = session {
        assert_eq!(rig.service.authenticate_session(session.token.reveal()).await.unwrap_err().status(), 401);
    }
}

pub(crate) async fn logins_are_compared_in_normal_form(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let (current, _) = rig.person_with("BU\u{308}RO", &[], None).await;
    let (legacy, _) = rig.person_with("legacy-login", &[], None).await;
    // Earlier releases stored a login as it was typed.
    let decompose = "UPDATE approval_people SET login = 'cafe\u{301}',
         person = replace(person, 'legacy-login', 'cafe\u{301}') WHERE login = 'legacy-login'";
    database.execute(decompose).await;
    for (login, id) in [("b\u{fc}ro", current), ("caf\u{e9}", legacy), ("Cafe\u{301}", legacy)] {
        assert_eq!(
            rig.service.sign_in(rig.tenant_id, login, PASSWORD, CLIENT_ADDRESS).await.unwrap().person,
            id,
            "{login}"
        );
    }
    let operator = rig.service.operator(rig.tenant_id);
    rig.service.add_person(&operator, new_person("cafe")).await.unwrap();
    for login in ["b\u{fc}ro", "caf\u{e9}", "ca\u{200b}fe", "\u{ff43}afe"] {
        assert_eq!(
            rig.service.add_person(&operator, new_person(login)).await.unwrap_err().code(),
            "DUPLICATE_ENTRY",
            "{login}"
        );
    }
}
