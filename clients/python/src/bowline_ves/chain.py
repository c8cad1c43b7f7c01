"""The JSON-RPC client of the contract chain: sends transactions and waits for their receipts.

An action is signed again only after the node has definitely rejected its nonce. After a lost response the same bytes are
resubmitted, so one `send` never executes twice.
"""

from __future__ import annotations

import json
import random
import threading
import time
import urllib.error
import urllib.request
from base64 import b64encode
from typing import Any

from .client import _BROKEN, ApiError, _opener, _refusal
from .transactions import Action, SignedTransaction, Wallet

_NOT_FOUND, _RATE_LIMITED, _DROPPED, _NONCE = -32000, -32429, -33007, -33009
#: Errors after which the call may still have taken effect: no response, internal error, unavailable.
_UNCERTAIN = (None, -32603, -33017)
#: The default gas limit covers execution, and the transport and deployment of each byte.
_CALL_GAS, _BYTE_GAS = 5_000_000, 21
_REQUEST_SECS, _BACKOFF_FIRST_SECS, _BACKOFF_MAX_SECS = 30.0, 0.05, 1.0
# Threads that send with one key submit one at a time, so that they do not pick the same nonce.
_NONCE_LOCKS = [threading.Lock() for _ in range(256)]


class ChainError(Exception):
    """A call or a transaction failed."""

    def __init__(self, message: str, code: int | None = None, reason: str | None = None) -> None:
        super().__init__(message)
        #: The JSON-RPC error code; None if the node did not respond.
        self.code = code
        #: For a dropped transaction: `expired`, `replaced`, `evicted` or `rejected`.
        self.reason = reason
        #: The receipt of a transaction that failed in a block.
        self.receipt: dict[str, Any] | None = None


class OutcomeUnknown(ChainError):
    """The transaction may still execute. Wait for `transaction_id` instead of sending the action again."""

    def __init__(self, transaction_id: str, cause: Exception) -> None:
        super().__init__(f"the outcome of transaction {transaction_id} is unknown: {cause}")
        self.transaction_id = transaction_id


class ChainClient:
    """A chain's JSON-RPC endpoint. Thread-safe. `timeout` is the number of seconds for which each step retries or waits."""

    def __init__(self, url: str = "http://127.0.0.1:8666", api_key: str | None = None, timeout: float = 120.0) -> None:
        self._url, self._timeout, self._opener = url, timeout, _opener(url)
        self._headers = {"Content-Type": "application/json", **({"X-API-Key": api_key.strip()} if api_key else {})}

    def send(
        self, wallet: Wallet, action: Action, *, gas_limit: int | None = None, gas_price: int | None = None
    ) -> dict[str, Any]:
        """Executes an action as its own transaction, and returns the final receipt. Raises `ChainError` if it fails."""
        status, backoff = self._read("status"), _Backoff(self._timeout)
        gas = min(status["gasLimit"], _CALL_GAS + _BYTE_GAS * len(action.encoded)) if gas_limit is None else gas_limit
        price = status["priceMin"] if gas_price is None else gas_price
        with _NONCE_LOCKS[hash(wallet.account) % len(_NONCE_LOCKS)]:
            while True:
                nonce = self._read("getAccount", account=wallet.account)["nextNonce"]
                signed = wallet.sign(action, chain=status["chainId"], nonce=nonce, gas_limit=gas, gas_price=price)
                try:
                    self.submit(signed)
                except ChainError as error:
                    if error.code != _NONCE or not backoff.wait():
                        raise
                else:
                    break
        return self.wait(signed.id)

    def submit(self, signed: SignedTransaction) -> None:
        """Returns once the node has the transaction. Any error but `OutcomeUnknown` means that it was rejected."""
        backoff, may_have_arrived = _Backoff(self._timeout), False
        while True:
            try:
                self.rpc("submitTx", rawTx=b64encode(signed.encoded).decode())
                return
            except (ChainError, ApiError) as error:
                may_have_arrived |= error.code in _UNCERTAIN
                if _is_transient(error) and backoff.wait():
                    continue
                # A repeated submission of an executed transaction gets a nonce error.
                if error.code == _NONCE and self._is_known(signed.id):
                    return
                if may_have_arrived:
                    raise OutcomeUnknown(signed.id, error) from error
                raise

    def wait(self, transaction_id: str) -> dict[str, Any]:
        """The final receipt of a successful transaction. Raises `ChainError` if it failed or was dropped."""
        backoff = _Backoff(self._timeout)
        while True:
            try:
                receipt: dict[str, Any] = self.rpc("getTxReceipt", hash=transaction_id)
                break
            except (ChainError, ApiError) as error:
                if error.code == _DROPPED:
                    raise
                if not ((error.code == _NOT_FOUND or _is_transient(error)) and backoff.wait()):
                    raise OutcomeUnknown(transaction_id, error) from error
        if receipt["success"]:
            return receipt
        failure = ChainError(receipt["error"], receipt["code"])
        failure.receipt = receipt
        raise failure

    def query(self, contract: str, entry: str, input: bytes | str = b"") -> bytes:
        """Calls a function without a transaction, and returns its result."""
        data = input.encode() if isinstance(input, str) else input
        return bytes.fromhex(self._read("query", contract=contract, entry=entry, input=data.hex())["value"])

    def rpc(self, method: str, **params: Any) -> Any:
        """Calls `accumen.<method>` once. Raises `ApiError` if HTTP rejects the request, for example for a wrong API key."""
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": f"accumen.{method}", "params": params}).encode()
        request = urllib.request.Request(self._url, body, self._headers)
        try:
            with self._opener.open(request, timeout=_REQUEST_SECS) as response:
                reply = json.load(response)
            if not reply.get("error"):
                return reply["result"]
            error = reply["error"]
            raise ChainError(error["message"], error["code"], (error.get("data") or {}).get("reason"))
        except urllib.error.HTTPError as response:
            with response:
                refusal = _refusal(response)
            if not refusal.retryable:
                raise refusal from None
            raise ChainError(str(refusal), _RATE_LIMITED if refusal.status == 429 else None) from None
        except (*_BROKEN, ValueError, KeyError, AttributeError, TypeError) as broken:
            raise ChainError(f"no valid response from {self._url}: {broken}") from broken

    def _read(self, method: str, **params: Any) -> Any:
        backoff = _Backoff(self._timeout)
        while True:
            try:
                return self.rpc(method, **params)
            except ChainError as error:
                if not (_is_transient(error) and backoff.wait()):
                    raise

    def _is_known(self, transaction_id: str) -> bool:
        try:
            self._read("getTx", txHash=transaction_id)
        except (ChainError, ApiError) as error:
            if error.code in (_NOT_FOUND, _DROPPED):
                return False
            raise OutcomeUnknown(transaction_id, error) from error
        return True


class _Backoff:
    def __init__(self, timeout: float) -> None:
        self._deadline, self._secs = time.monotonic() + timeout, _BACKOFF_FIRST_SECS

    def wait(self) -> bool:
        """Sleeps with jitter before the next attempt; false once the deadline has passed."""
        if time.monotonic() >= self._deadline:
            return False
        time.sleep(random.uniform(0, self._secs))
        self._secs = min(2 * self._secs, _BACKOFF_MAX_SECS)
        return True


def _is_transient(error: ChainError | ApiError) -> bool:
    return error.code in (*_UNCERTAIN, _RATE_LIMITED)
