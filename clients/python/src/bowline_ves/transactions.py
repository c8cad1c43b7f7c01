"""Encodes and signs transactions of the contract chain, as specified in docs/reference/transactions.md.

Nothing here touches a network. The node validates addresses and size limits.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from .signing import sha256, sized, u32, u64, unhex


@dataclass(frozen=True)
class Action:
    """What a transaction does. Create one with a class method."""

    encoded: bytes

    @classmethod
    def call(cls, contract: str, entry: str, input: bytes | str = b"", value: int = 0) -> Action:
        """Calls an exported function, and sends the contract `value` fee tokens."""
        return cls(b"\0" + _address(contract) + sized(entry) + sized(input) + u64(value))

    @classmethod
    def deploy(cls, contract: str, code: bytes, init: tuple[str, bytes | str] | None = None) -> Action:
        """Creates a contract. `init` is a function and its input, called in the same transaction."""
        return cls(b"\1" + _address(contract) + sized(code) + _optional_call(init))

    @classmethod
    def upgrade(cls, contract: str, code: bytes, migrate: tuple[str, bytes | str] | None = None) -> Action:
        """Adds a version. With `migrate`, a function and its input, the version becomes active at once."""
        return cls(b"\2" + _address(contract) + sized(code) + _optional_call(migrate))

    @classmethod
    def activate(cls, contract: str, version: int) -> Action:
        """Selects the version that serves calls, counted from 1."""
        return cls(b"\3" + _address(contract) + u32(version))

    @classmethod
    def bind(cls, contract: str, binding: Mapping[str, Any]) -> Action:
        """Binds a contract to an Accumulate key: `key_book`, `key_page`, `key_hash` in hex, and `scope`."""
        scope = {"write_data": [], "send_tokens": [], "update_auth": [], "expires_ns": 0, **binding.get("scope", {})}
        if len(scope) != 4:
            raise ValueError("a scope has only write_data, send_tokens, update_auth and expires_ns")
        encoded = b"\4" + _address(contract) + _address(binding["key_book"]) + _address(binding["key_page"])
        encoded += unhex(binding["key_hash"], 32) + u32(len(scope["write_data"]))
        for rule in scope["write_data"]:
            encoded += _address(rule["target"]) + u32(rule["bytes_max"]) + u32(rule["per_block_max"])
        encoded += u32(len(scope["send_tokens"]))
        for rule in scope["send_tokens"]:
            encoded += _address(rule["from"]) + _address(rule["to"]) + u64(rule["amount_max"]) + u32(rule["per_block_max"])
        encoded += u32(len(scope["update_auth"]))
        for rule in scope["update_auth"]:
            encoded += _address(rule["target"]) + u32(rule["per_block_max"])
        return cls(encoded + scope["expires_ns"].to_bytes(8, "big", signed=True))

    @classmethod
    def pause(cls, contract: str, paused: bool = True) -> Action:
        """Stops or resumes a contract's calls."""
        return cls(b"\5" + _address(contract) + bytes([paused]))

    @classmethod
    def transfer(cls, to: str, amount: int) -> Action:
        """Sends fee tokens to an account, given in hex."""
        return cls(b"\6" + unhex(to, 32) + u64(amount))


@dataclass(frozen=True)
class SignedTransaction:
    """A transaction that executes at most once, however often it is submitted."""

    #: The transaction ID in hex.
    id: str
    encoded: bytes


@dataclass(frozen=True)
class Wallet:
    """An account's Ed25519 key. Keep `seed`: it is the secret key."""

    seed: bytes = field(repr=False)

    def __post_init__(self) -> None:
        if len(self.seed) != 32:
            raise ValueError("a seed has 32 bytes")

    @classmethod
    def create(cls) -> Wallet:
        """A wallet with a random key."""
        return cls(secrets.token_bytes(32))

    @property
    def account(self) -> str:
        """The public key in hex."""
        return Ed25519PrivateKey.from_private_bytes(self.seed).public_key().public_bytes_raw().hex()

    def sign(
        self, action: Action, *, chain: str, nonce: int, gas_limit: int, gas_price: int, valid_until: int | None = None
    ) -> SignedTransaction:
        """Signs offline. `valid_until` defaults to a random, unreachable height, so equal calls get different IDs."""
        if valid_until is None:
            valid_until = 2**52 + secrets.randbits(52)
        numbers = u64(nonce) + u64(gas_limit) + u64(gas_price) + u64(valid_until)
        body = b"\1" + sized(chain) + bytes.fromhex(self.account) + numbers + action.encoded
        digest = sha256("BOWLINE_CHAIN_TRANSACTION_V1", body)
        return SignedTransaction(digest.hex(), body + Ed25519PrivateKey.from_private_bytes(self.seed).sign(digest))


def _address(text: str) -> bytes:
    """An address or pattern in canonical form: scheme and authority in lower case, and no trailing slash."""
    parts = text.removesuffix("/").split("/")
    return sized("/".join([part.lower() for part in parts[:3]] + parts[3:]))


def _optional_call(call: tuple[str, bytes | str] | None) -> bytes:
    return b"\0" if call is None else b"\1" + sized(call[0]) + sized(call[1])
