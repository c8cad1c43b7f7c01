"""Contract calls with an empty account, a deleted trigger and a restore."""

from deployment import check, until
from organization import trigger

from episodes.reorgs import configured

GAS_LIMIT = 5_000_000


def order(org):
    org.emit("order", amount=(amount := next(org.amounts)))
    return amount


def succeeded(org):
    jobs = [org.api("GET", f"deliveries/{job['id']}")["data"] for job in org.deliveries("succeeded")]
    return {job["event"]["body"]["data"]["amount"] for job in jobs}


def episode_orders_are_paid_once(org):
    org.deploy_contract()
    org.apply(triggers=[trigger("pay", "shop.order", org.payment())])
    for _ in range(org.random.randint(3, 8)):
        org.must_pay.add(order(org))
        yield
    org.drain(len(org.must_pay))
    org.api("POST", f"deliveries/{org.deliveries()[0]['id']}/redeliver")
    yield


def episode_a_failed_call_never_pays(org):
    org.deploy_contract(funds=GAS_LIMIT + 1)
    amounts = [next(org.amounts) for _ in range(2)]
    calls = [org.payment(amount, gas_limit=GAS_LIMIT, max_attempts=2) for amount in amounts]
    org.apply(triggers=[trigger("pay", "shop.order", *calls)])
    org.emit("order")
    yield
    org.drain(2)
    org.must_pay |= set(org.paid())
    check(len(org.must_pay) == len(org.deliveries("dead")) == 1, "the account covers exactly one call")
    yield


def episode_a_deleted_trigger_leaves_no_unrecorded_payment(org):
    org.deploy_contract()
    org.apply(triggers=[trigger("pay", "shop.order", org.payment())])
    path = f"triggers/{org.id_of('triggers', 'pay')}"
    org.may_pay |= {order(org) for _ in range(8)}
    until("a transaction", lambda: org.events("contract.signed"))
    org.api("DELETE", path)
    yield


def episode_alone_a_restore_repeats_no_payment(org):
    org.deploy_contract(funds=1)
    org.apply(triggers=[trigger("pay", "shop.order", org.payment())])
    org.must_pay.add(amount := order(org))
    org.drain(1)
    org.fund(10**10)
    org.site.back_up()
    for step in (org.site.restore, None):
        org.cli("deliveries", "retry", "--all")
        org.drain(1)
        check(succeeded(org) == {amount}, "the retry did not succeed")
        if step:
            step()
    yield


def episode_alone_a_cancelled_call_is_withdrawn(org):
    org.deploy_contract()
    org.apply(triggers=[trigger("pay", "shop.order", org.payment())])
    with configured(org.site, "chain", {"block_time_ms": 60_000}):
        order(org)
        transaction = until("a transaction", lambda: org.events("contract.signed"))[0]["payload"]["transaction"]
        job = until("the call to wait for its block", lambda: org.deliveries("waiting"))[0]
        skipped = org.api("POST", f"deliveries/{job['id']}/skip", {})["data"]
        check(skipped["may_have_executed"], "a pending transaction was reported as harmless")
        path = f"chain/transactions/{transaction}/explain"
        until("its replacement", lambda: org.paid() or "replaced" in str(org.request("GET", path)))
        # A sequencer makes one block as soon as it has its lease.
        org.may_pay |= set(org.paid())
        org.site.log(f"executed before it was withdrawn: {org.may_pay}")
    yield
