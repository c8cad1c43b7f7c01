"""Employees: an import from CSV, their notifications, and decisions that their passkeys sign."""

from authenticator import DOMAIN, ED25519, ES256, RS256, Passkey
from deployment import check, until
from organization import action

from episodes.actions import REVIEW, call, define, ends, sent
from episodes.rewinds import ANONYMOUS, PROOFS, USERS, save
from episodes.stories import APPROVE, PASSWORD, REQUESTS, WORKFLOW, sign_in

AUTH = "/approvals/api/v1/auth"


def code_of(response):
    return response[0], response[1].get("error", {}).get("code")


def log_in(org, login, password=PASSWORD):
    body = {"login": login, "password": password, "organizationId": org.id}
    return {"Authorization": f"Bearer {org.api('POST', f'{AUTH}/login', body, ANONYMOUS)['data']['token']}"}


def enrol(org, person, passkey, endorser=None):
    asked = org.api("POST", f"{USERS}/me/passkeys/challenge", {"passkey": passkey.public}, person)["data"]
    body = {"name": "Phone", "passkey": passkey.public, "expiresAt": asked["expiresAt"]}
    body |= {"assertion": passkey.sign(asked["challenge"]), "endorsement": endorser and endorser.sign(asked["challenge"])}
    return org.request("POST", f"{USERS}/me/passkeys", body, person)


def signed_approval(org, made, person, passkey, **options):
    decision = {"toState": APPROVE, "comment": "Gebühr geprüft"}
    asked = org.api("POST", f"{REQUESTS}/{made['approval_id']}/transition/challenge", decision, person)["data"]
    assertion = passkey.sign(asked["challenge"], **options)
    return {**decision, "passkey": {"nonce": asked["nonce"], "expiresAt": asked["expiresAt"], "assertion": assertion}}


def post(org, made, person, decision):
    return code_of(org.request("POST", f"{REQUESTS}/{made['approval_id']}/transition", decision, person))


def pinned(org, file, passkey):
    key = org.api("GET", "sequencer/keys")["keys"][0]["public_key"]
    report = org.site.cli("verify", "files", file, "--sequencer-key", key, "--passkey", passkey.fingerprint, exits=(0, 1))
    return report["error"]["code"] if report["error"] else report["verdict"]


def episode_a_passkey_signs_exactly_one_decision(org):
    receiver, person, colleague = org.receiver(), sign_in(org), sign_in(org, "colleague")
    org.apply(workflows=[WORKFLOW])
    define(org, receiver, approval=REVIEW, idempotent=True)
    first, second, third, stranger = Passkey(ES256), Passkey(RS256), Passkey(ED25519), Passkey(ES256)
    for passkey, endorser in ((first, None), (second, first), (third, second)):
        check(enrol(org, person, passkey, endorser)[0] == 200, "a passkey was rejected")
    check(code_of(enrol(org, colleague, first)) == (409, "DUPLICATE_ENTRY"), "two people share a passkey")
    me = org.api("GET", f"{USERS}/me", None, person)["data"]["id"]
    org.api("PATCH", f"{USERS}/{me}", {"password": f"reset-{PASSWORD}"})
    intruder, (one, two) = log_in(org, "reviewer", f"reset-{PASSWORD}"), (call(org, 1), call(org, 2))
    check(post(org, one, intruder, {"toState": APPROVE}) == (428, "PASSKEY_REQUIRED"), "a reset password decides")
    for endorser in (None, stranger):
        check(code_of(enrol(org, intruder, stranger, endorser))[1] == "PASSKEY_INVALID", "a password enrols a passkey")
    yield
    handle = org.api("GET", f"{USERS}/{me}/passkeys")["data"]["userHandle"]
    challenge = org.api("POST", f"{AUTH}/passkey/challenge", {}, ANONYMOUS)["data"]["challenge"]
    entry = {"challenge": challenge, "userHandle": handle, "assertion": second.sign(challenge)}
    person = {"Authorization": f"Bearer {org.api('POST', f'{AUTH}/passkey', entry, ANONYMOUS)['data']['token']}"}
    check(org.request("POST", f"{AUTH}/passkey", entry, ANONYMOUS)[0] == 401, "a challenge signs in twice")
    decision = signed_approval(org, one, person, third)
    for made, wrong in [
        (two, decision),
        (one, {**decision, "comment": "other"}),
        (one, signed_approval(org, one, person, stranger)),
        (one, signed_approval(org, one, person, third, origin="https://other.example")),
    ]:
        check(post(org, made, person, wrong) == (409, "PASSKEY_INVALID"), f"{wrong} was accepted")
    check(post(org, one, person, decision)[0] == 200, "a signed decision was rejected")
    yield
    ends(org, one, "succeeded")
    check(post(org, two, colleague, {"toState": APPROVE})[0] == 200, "a colleague needs a passkey")
    ends(org, two, "succeeded")
    sent(receiver, 1, 2)
    proof = save(org, "proof", org.api("POST", f"{PROOFS}/{one['approval_id']}", {})["data"])
    bundle, unsigned = (save(org, made["id"], org.api("POST", f"stories/{made['id']}/bundle", {})) for made in (one, two))
    found = [pinned(org, *case) for case in ((proof, third), (bundle, third), (proof, first), (unsigned, third))]
    check(found == ["verified"] * 2 + ["policy_violated"] * 2, f"with pins, the files are {found}")


def episode_alone_a_restore_keeps_enrolments_and_revocations(org):
    receiver, person = org.receiver(), sign_in(org)
    org.apply(workflows=[WORKFLOW])
    define(org, receiver, approval=REVIEW, idempotent=True)
    made, lost, kept = call(org, 1), Passkey(ES256), Passkey(ES256)
    org.site.back_up()
    for passkey, endorser in ((lost, None), (kept, lost)):
        check(enrol(org, person, passkey, endorser)[0] == 200, "a passkey was rejected")
    earlier = signed_approval(org, made, person, kept)
    org.cli("people", "passkeys", "reviewer", "--revoke", lost.fingerprint)
    check(org.request("GET", f"{USERS}/me", None, person)[0] == 401, "a revocation leaves a session")
    org.site.restore()
    yield
    person = log_in(org, "reviewer")
    check(post(org, made, person, {"toState": APPROVE})[1] == "PASSKEY_REQUIRED", "a restore undid an enrolment")
    for wrong in (earlier, signed_approval(org, made, person, lost)):
        check(post(org, made, person, wrong)[1] == "PASSKEY_INVALID", "a signature from the lost history counts")
    check(post(org, made, person, signed_approval(org, made, person, kept))[0] == 200, "the passkey was lost")
    ends(org, made, "succeeded")


def episode_imported_people_are_notified(org):
    inbox, file = org.receiver(), org.site.folder / f"{org.id}.csv"
    org.api("PUT", "/approvals/api/v1/messages/sender", action("rest", url=inbox.url))
    rows = ["Work Email;Full Name;Roles;Manager;Cost centre", "jo@x.example;Jo Müller;Approver;Al Brown;7"]
    file.write_text("\r\n".join([*rows, "not an address;Al Brown;;;7"]), encoding="utf-16")
    org.cli("people", "import", file, exits=(2,))
    file.write_text("\r\n".join([*rows, "al@x.example;Al Brown;;;7"]), encoding="utf-8-sig")
    planned = org.cli("people", "import", file, "--dry-run")["data"]
    check(not org.api("GET", USERS)["data"], "an invalid file or a dry run added people")
    check(org.cli("people", "import", file)["data"] == planned, "the dry run predicted something else")
    yield
    check(org.cli("people", "import", file)["data"]["unchanged"] == 2, "a repeated import changes people")
    al, jo = org.api("GET", USERS)["data"]
    check((jo["name"], jo["managerId"]) == ("Jo Müller", al["id"]), f"the import gave {jo}")
    org.apply(workflows=[WORKFLOW])
    define(org, org.receiver(), approval=REVIEW)
    made = call(org, 1250)
    (message,) = until("a notification", inbox.effects)
    link = f"https://{DOMAIN}/console#/approval?id={made['approval_id']}&organization={org.id}"
    missing = [part for part in ("jo@x.example", link, "Amount: 1,250", "Caller: client:") if part not in str(message)]
    check(not missing, f"{message} lacks {missing}")
