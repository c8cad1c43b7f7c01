"""Transactions against the chain's vectors, and the rules for resubmitting against scripted responses."""

import json
import unittest
from pathlib import Path
from typing import Any

from bowline_ves import Action, ChainClient, ChainError, OutcomeUnknown, Wallet

VECTORS = json.loads((Path(__file__).parents[3] / "crates/chain/vectors/vectors.json").read_text("utf-8"))
WALLET, COUNTER, CODE = Wallet(bytes.fromhex(VECTORS["seed"])), "acc://counter.acme", b"\0asm\1\0\0\0"
SCOPE = {
    "write_data": [{"target": "acc://alice.acme/data/*", "bytes_max": 1000, "per_block_max": 2}],
    "send_tokens": [{"from": "acc://alice.acme/tokens", "to": "acc://*", "amount_max": 10, "per_block_max": 1}],
    "update_auth": [{"target": "acc://alice.acme/data", "per_block_max": 1}],
    "expires_ns": 1_700_000_000_000_000_000,
}
BINDING = {"key_book": "acc://alice.acme/book", "key_page": "acc://alice.acme/book/1", "key_hash": "07" * 32, "scope": SCOPE}
ACTIONS = {
    "call": Action.call("ACC://Counter.acme/", "increment", b"\5", 9),
    "deploy": Action.deploy(COUNTER, CODE, ("init", b"\1\2")),
    "upgrade": Action.upgrade(COUNTER, CODE),
    "activate": Action.activate(COUNTER, 2),
    "bind": Action.bind(COUNTER, BINDING),
    "pause": Action.pause(COUNTER),
    "transfer": Action.transfer("09" * 32, 5),
}
LOST, NONCE, MISSING = ChainError("lost"), ChainError("nonce", -33009), ChainError("missing", -32000)


class Scripted(ChainClient):
    """Raises the given errors for each method, and then succeeds."""

    def __init__(self, **errors: list[ChainError]) -> None:
        super().__init__()
        self.errors = errors
        self.submitted: set[str] = set()

    def rpc(self, method: str, **params: Any) -> Any:
        if method == "submitTx":
            self.submitted.add(params["rawTx"])
        if self.errors.get(method):
            raise self.errors[method].pop(0)
        return {"chainId": "test", "gasLimit": 1, "priceMin": 1, "nextNonce": 0, "success": True}


class Transactions(unittest.TestCase):
    def test_every_action_matches_its_vector(self) -> None:
        for nonce, (name, action) in enumerate(ACTIONS.items()):
            signed = WALLET.sign(action, chain="vectors", nonce=nonce, gas_limit=100_000, gas_price=3, valid_until=77)
            self.assertEqual({"bytes": signed.encoded.hex(), "id": signed.id}, VECTORS["transactions"][name])

    def test_only_a_definite_rejection_is_signed_again(self) -> None:
        rejected, executed = Scripted(submitTx=[NONCE], getTx=[MISSING]), Scripted(submitTx=[LOST, NONCE])
        unknown = Scripted(submitTx=[LOST, NONCE], getTx=[MISSING])
        rejected.send(WALLET, ACTIONS["call"])
        executed.send(WALLET, ACTIONS["call"])
        self.assertRaises(OutcomeUnknown, unknown.send, WALLET, ACTIONS["call"])
        self.assertEqual([len(client.submitted) for client in (rejected, executed, unknown)], [2, 1, 1])
