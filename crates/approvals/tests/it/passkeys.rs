//! Passkeys over time: the reset, expired challenges, workflows that require them, and what proofs report.
//!
//! The whole-product test covers the routes, the other algorithms and restores.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_approvals::proof::{Pins, verify};
use bowline_approvals::{
    Action, ApprovalApiError, Assertion, Caller, Credential, Instance, NewPasskey, NewPerson, SignedChallenge,
};
use bowline_conformance::TestDatabase;
use bowline_conformance::events::at;
use bowline_verify::Policy;
use bowline_ves::{Hash, SecretKey};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::rig::{APPROVED, ApprovalsFixture, PASSWORD, definition, purchase_workflow};

const DAY_SECS: i64 = 86_400;

/// An Ed25519 passkey, identified by its seed byte.
#[derive(Clone, Copy)]
pub(crate) struct TestPasskey(pub(crate) u8);

impl TestPasskey {
    fn credential(self) -> Credential {
        let prefix = hex::decode("302a300506032b6570032100").unwrap();
        let der = [&prefix[..], &SecretKey::from_seed([self.0; 32]).public().to_bytes()].concat();
        Credential {
            credential_id: URL_SAFE_NO_PAD.encode([self.0]),
            algorithm: -8,
            public_key: URL_SAFE_NO_PAD.encode(der),
        }
    }

    fn sign(self, challenge: Hash) -> Assertion {
        let challenge = URL_SAFE_NO_PAD.encode(challenge.as_bytes());
        let client =
            json!({ "type": "webauthn.get", "challenge": challenge, "origin": "https://ops.example" })
                .to_string();
        let data = [&Sha256::digest("ops.example")[..], &[5, 0, 0, 0, 0]].concat();
        let signature =
            SecretKey::from_seed([self.0; 32]).sign(&[&data[..], &Sha256::digest(&client)[..]].concat());
        Assertion {
            credential_id: self.credential().credential_id,
            authenticator_data: URL_SAFE_NO_PAD.encode(data),
            client_data_json: URL_SAFE_NO_PAD.encode(client),
            signature: URL_SAFE_NO_PAD.encode(signature.as_bytes()),
        }
    }

    pub(crate) async fn enrol(self, rig: &ApprovalsFixture, who: &Caller) -> Result<(), &'static str> {
        let passkey = self.credential();
        let (challenge, expires_at) = rig.service.enrolment_challenge(who, &passkey).unwrap();
        let new = NewPasskey {
            name: "Phone".to_owned(),
            passkey,
            expires_at,
            assertion: self.sign(challenge),
            endorsement: None,
        };
        rig.service.enrol_passkey(who, new).await.map_err(|refusal| refusal.code())
    }

    async fn approve(
        self,
        rig: &ApprovalsFixture,
        who: &Caller,
        id: Uuid,
        meanwhile: impl AsyncFnOnce(),
    ) -> Result<Instance, ApprovalApiError> {
        let action = Action::Transition { to_state: APPROVED, comment: None };
        let issued = rig.service.decision_challenge(who, id, None, action.clone()).await?;
        meanwhile().await;
        let assertion = self.sign(issued.challenge);
        let signed = SignedChallenge { nonce: issued.nonce, expires_at: issued.expires_at, assertion };
        rig.service.act_with_passkey(who, id, None, action, signed).await
    }
}

pub(crate) async fn passkey_reset_takes_effect_after_a_day_and_is_reported_in_proofs(
    database: Arc<TestDatabase>,
) {
    let rig = ApprovalsFixture::new(&database).await;
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let (id, bob) = rig.person_with("bob", &["APPROVER"], None).await;
    rig.person("cat", &["APPROVER"]).await;
    let request = rig.submit_purchase(&ann, &rig.publish().await).await.id;
    let old = TestPasskey(1);
    let new = TestPasskey(2);
    let admin = rig.service.operator(rig.tenant_id);
    old.enrol(&rig, &bob).await.unwrap();
    let stale = rig.decide(&bob, request, APPROVED).await.unwrap_err();
    assert_eq!(stale.status(), 403, "a request from before the enrolment does not count");
    assert_eq!(rig.service.reset_passkeys(&bob, id).await.unwrap_err().status(), 403);
    assert_eq!(
        rig.service.revoke_passkey(&ann, id, old.credential().fingerprint()).await.unwrap_err().status(),
        403
    );
    rig.service.revoke_passkey(&admin, id, old.credential().fingerprint()).await.unwrap();
    rig.service.reset_passkeys(&admin, id).await.unwrap();
    rig.service.cancel_passkey_reset(&bob, id).await.unwrap();
    rig.clock.set(at(DAY_SECS));
    rig.service.reset_passkeys(&admin, id).await.unwrap();

    rig.clock.set(at(2 * DAY_SECS - 1));
    let bob = rig.sign_in("bob").await;
    assert_eq!(new.enrol(&rig, &bob).await, Err("PASSKEY_INVALID"), "a revocation is no reset");
    assert_eq!(rig.decide(&bob, request, APPROVED).await.unwrap_err().code(), "PASSKEY_REQUIRED");
    rig.clock.set(at(2 * DAY_SECS));
    new.enrol(&rig, &bob).await.unwrap();
    let bob = rig.sign_in("bob").await;
    assert_eq!(old.approve(&rig, &bob, request, async || {}).await.unwrap_err().code(), "PASSKEY_INVALID");
    new.approve(&rig, &bob, request, async || {}).await.unwrap();

    let proof = serde_json::to_string(&rig.service.prove(&admin, request, true).await.unwrap()).unwrap();
    assert!(proof.contains("bowline-approval-proof/3"));
    let report = verify(&proof, &Pins::default()).unwrap().report(&Policy::default()).unwrap();
    assert!(matches!(&report.warnings[..], [only] if only.contains("administrator's reset")), "{report:?}");
}

pub(crate) async fn a_workflow_requires_a_passkey_for_the_current_content(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let cat = rig.person("cat", &["APPROVER"]).await;
    let (deputy_id, deputy) = rig.person_with("deputy", &[], None).await;
    rig.person("bob", &["APPROVER", "SENIOR"]).await;
    let mut template = purchase_workflow();
    template["requirePasskey"] = json!(true);
    let workflow =
        rig.service.publish(&rig.service.operator(rig.tenant_id), None, definition(template)).await.unwrap();
    let request = rig.submit_purchase(&ann, &workflow).await;
    assert_eq!(request.progress().unwrap(), "0 of 2 approvals, waiting for Approver");
    let id = request.id;
    let device = TestPasskey(3);
    rig.service.delegate(&cat, Some((deputy_id, at(DAY_SECS)))).await.unwrap();
    for who in [&cat, &rig.sign_in("deputy").await] {
        assert_eq!(rig.decide(who, id, APPROVED).await.unwrap_err().code(), "PASSKEY_REQUIRED");
    }
    assert_eq!(device.approve(&rig, &cat, id, async || {}).await.unwrap_err().code(), "NO_PASSKEY");

    device.enrol(&rig, &deputy).await.unwrap();
    let deputy = rig.sign_in("deputy").await;
    let comment =
        async || drop(rig.service.act(&ann, id, Action::Comment { text: "wait".to_owned() }).await.unwrap());
    assert_eq!(device.approve(&rig, &deputy, id, comment).await.unwrap_err().code(), "PASSKEY_INVALID");
    let wait = async || rig.clock.set(at(600));
    assert_eq!(device.approve(&rig, &deputy, id, wait).await.unwrap_err().code(), "CHALLENGE_EXPIRED");
    let voted = device.approve(&rig, &deputy, id, async || {}).await.unwrap();
    assert_eq!(voted.progress().unwrap(), "1 of 2 approvals, waiting for Approver");
}

pub(crate) async fn key_cannot_be_registered_for_two_people(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let admin = rig.service.operator(rig.tenant_id);
    let (bob_id, bob) = rig.person_with("bob", &["APPROVER"], None).await;
    let cat = rig.person("cat", &["APPROVER"]).await;
    let shared = TestPasskey(1);
    shared.enrol(&rig, &bob).await.unwrap();
    assert_eq!(shared.enrol(&rig, &cat).await, Err("DUPLICATE_ENTRY"));
    rig.service.revoke_passkey(&admin, bob_id, shared.credential().fingerprint()).await.unwrap();
    assert_eq!(shared.enrol(&rig, &cat).await, Err("DUPLICATE_ENTRY"), "bob still has the device");
    TestPasskey(2).enrol(&rig, &cat).await.unwrap();

    let with_the_same_key = NewPerson {
        login: "dan".to_owned(),
        name: "dan".to_owned(),
        roles: ["APPROVER".to_owned()].into(),
        password: Some(PASSWORD.to_owned()),
        public_key: Some(SecretKey::from_seed([2; 32]).public()),
    };
    assert_eq!(
        rig.service.add_person(&admin, with_the_same_key).await.unwrap_err().code(),
        "DUPLICATE_ENTRY"
    );
}

pub(crate) async fn a_passkey_that_changed_owners_votes_once(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    let admin = rig.service.operator(rig.tenant_id);
    let ann = rig.person("ann", &["REQUESTER"]).await;
    let (bob_id, bob) = rig.person_with("bob", &["APPROVER"], None).await;
    rig.person("cat", &["APPROVER"]).await;
    rig.person("dan", &["APPROVER"]).await;
    let request = rig.submit_purchase(&ann, &rig.publish().await).await.id;
    let device = TestPasskey(1);
    device.enrol(&rig, &bob).await.unwrap();
    device.approve(&rig, &rig.sign_in("bob").await, request, async || {}).await.unwrap();

    // After a reset, only the request's history shows who had the passkey.
    rig.service.reset_passkeys(&admin, bob_id).await.unwrap();
    rig.clock.set(at(DAY_SECS));
    device.enrol(&rig, &rig.sign_in("cat").await).await.unwrap();
    let rejected = device.approve(&rig, &rig.sign_in("cat").await, request, async || {}).await.unwrap_err();
    assert!(rejected.message().contains("both bob and cat"), "{rejected:?}");

    let approved = rig.decide(&rig.sign_in("dan").await, request, APPROVED).await.unwrap();
    assert_eq!(approved.status(), "APPROVED");
    let proof = serde_json::to_string(&rig.service.prove(&admin, request, true).await.unwrap()).unwrap();
    verify(&proof, &Pins::default()).unwrap();
}
