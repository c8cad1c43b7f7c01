"""A draft that waits for its customer, who is replaced before confirming it."""

from deployment import check

from episodes.people import log_in
from episodes.rewinds import PROOFS, USERS, save
from episodes.stories import APPROVE, PASSWORD, REJECT, REQUESTS, decide, sign_in

REVIEW = 1
ORDER = {
    "name": "Order",
    "states": [
        {"id": 0, "name": "Draft", "isInitial": True},
        {"id": REVIEW, "name": "Review"},
        {"id": APPROVE, "name": "Approved", "isTerminal": True, "outcome": "approved"},
        {"id": REJECT, "name": "Rejected", "isTerminal": True, "outcome": "rejected"},
    ],
    "transitions": [
        {"fromState": 0, "toState": REVIEW, "name": "Submit", "requiredRoles": ["REQUESTER"]},
        {"fromState": 0, "toState": REJECT, "name": "Decline"},
        {"fromState": REVIEW, "toState": APPROVE, "name": "Approve", "requiredRoles": ["APPROVER"]},
    ],
}


def add_person(org, login, role):
    person = org.api("POST", USERS, {"login": login, "password": PASSWORD, "name": login, "roles": [role]})
    return person["data"]["id"], log_in(org, login)


def episode_only_the_current_customer_confirms(org):
    approver = sign_in(org)
    _, requester = add_person(org, "requester", "REQUESTER")
    former_id, former = add_person(org, "former", "CUSTOMER")
    customer_id, customer = add_person(org, "customer", "CUSTOMER")
    template = org.api("POST", "/approvals/api/v1/workflows", ORDER)["data"]["id"]
    draft = {"templateId": template, "title": "A desk", "assignedCustomerId": former_id}
    confirmed, declined = (org.api("POST", REQUESTS, draft, requester)["data"]["id"] for _ in range(2))

    def status(request_id):
        return org.api("GET", f"{REQUESTS}/{request_id}")["data"]["status"]

    org.api("POST", f"{REQUESTS}/{confirmed}/assign-customer", {"customerId": customer_id}, requester)
    yield
    for other in (former, requester, approver):
        response = org.request("POST", f"{REQUESTS}/{confirmed}/customer/confirm", {}, other)
        check(response[0] in (403, 404), f"someone else confirmed: {response}")
    org.api("POST", f"{REQUESTS}/{confirmed}/customer/confirm", {}, customer)
    org.api("POST", f"{REQUESTS}/{declined}/customer/reject", {"reason": "Too dear"}, former)
    yield
    check((status(confirmed), status(declined)) == ("PENDING_APPROVAL", "REJECTED"), "a customer's step went wrong")
    decide(org, confirmed, APPROVE, approver)
    check(status(confirmed) == "APPROVED", "the approver's decision was lost")
    proof = save(org, "proof", org.api("POST", f"{PROOFS}/{confirmed}", {})["data"])
    key = org.api("GET", "sequencer/keys")["keys"][0]["public_key"]
    check(org.site.cli("verify", "files", proof, "--sequencer-key", key)["verdict"] == "verified", "the proof fails")
