"""Encrypts and decrypts payloads in the VES-ENC-1 format (docs/guides/encryption.md).

The package does not import this module, because only encryption needs a `cryptography` release with HPKE.
"""

from __future__ import annotations

import json
import secrets
from base64 import urlsafe_b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

try:
    from cryptography.hazmat.primitives.hpke import AEAD, KDF, KEM, Suite
except ImportError as missing:
    raise ImportError("payload encryption needs cryptography 47 or newer") from missing

from .canonical import canonical, parse
from .signing import (
    _ENCRYPTION,
    Agent,
    Event,
    VerificationError,
    _b64,
    _cipher_hash,
    _identity,
    _verify_payload,
    check_event_format,
    sha256,
    signing_hash,
    unhex,
)

__all__ = ["RECIPIENTS_MAX", "DecryptionKey", "WrongKeyError", "encrypt_event"]

#: Recipients of one event. A reader tries each of them, so this also bounds the cost of decryption.
RECIPIENTS_MAX = 100
_SUITE = Suite(KEM.X25519, KDF.HKDF_SHA256, AEAD.AES_256_GCM)


class WrongKeyError(ValueError):
    """The event is intact, but was encrypted to other keys."""


class DecryptionKey:
    """A recipient's X25519 private key."""

    def __init__(self, private_key: bytes) -> None:
        self._key = X25519PrivateKey.from_private_bytes(private_key)

    @classmethod
    def create(cls) -> DecryptionKey:
        """Generates a key."""
        return cls(secrets.token_bytes(32))

    @classmethod
    def parse(cls, text: str | bytes) -> DecryptionKey:
        """Parses the text of a key file, which the CLI and all clients share."""
        try:
            return cls(unhex(json.loads(text)["x25519_private_key"], 32))
        except (ValueError, KeyError, TypeError, AttributeError):
            raise ValueError("expected a key file from `bowline encryption keygen`") from None

    @property
    def public_key(self) -> str:
        """The key that authors encrypt to, in hex."""
        return "0x" + self._key.public_key().public_bytes_raw().hex()

    def export(self) -> str:
        """The text of a key file, which contains the secret."""
        private_key = "0x" + self._key.private_bytes_raw().hex()
        return json.dumps({"public_key": self.public_key, "x25519_private_key": private_key})

    def decrypt(self, event: Mapping[str, Any]) -> Any:
        """Returns the payload after checking both payload hashes. `verify_event` checks the signature."""
        check_event_format(event)
        _verify_payload(event)
        encrypted = event.get("payload_encrypted")
        if not encrypted or _cipher_hash(event) != unhex(event["payload_cipher_hash"], 32):
            raise VerificationError("the event has no payload in the VES-ENC-1 format")
        aad = _associated_data(event)
        cipher = AESGCM(self._content_key(encrypted["recipients"], aad))
        sealed = _b64(encrypted["ciphertext_b64u"]) + _b64(encrypted["tag_b64u"])
        with suppress(InvalidTag, ValueError, RecursionError):
            plaintext = cipher.decrypt(_b64(encrypted["nonce_b64u"]), sealed, aad)
            payload = parse(plaintext[16:])
            found = sha256("VES_PAYLOAD_PLAIN_V1", plaintext[:16], canonical(payload))
            if found == unhex(event["payload_plain_hash"], 32):
                return payload
        raise VerificationError("the payload does not match its authentication tag or payload_plain_hash")

    def _content_key(self, recipients: Sequence[Mapping[str, Any]], aad: bytes) -> bytes:
        if len(recipients) > RECIPIENTS_MAX:
            raise VerificationError(f"the event has more than {RECIPIENTS_MAX} recipients")
        for one in recipients:
            with suppress(InvalidTag, ValueError):
                return _SUITE.decrypt(_b64(one["enc_b64u"]) + _b64(one["ct_b64u"]), self._key, info=aad)
        raise WrongKeyError("the event is not encrypted to this key")


def encrypt_event(event: Mapping[str, Any], author: Agent, recipients: Sequence[str]) -> Event:
    """Returns a copy of an event from `author.sign`, encrypted to these public keys and signed again.

    Encryption is randomized. To retry an append, resend the result: a second encryption is a `duplicate_event_id`.
    """
    if isinstance(recipients, str) or not 1 <= len(recipients) <= RECIPIENTS_MAX:
        raise ValueError(f"an encrypted event needs a list of 1 to {RECIPIENTS_MAX} recipients")
    if event["payload_kind"] != 0 or event.get("payload_removed"):
        raise ValueError("the event has no plaintext payload")
    result: Event = {**event, "payload_kind": 1}
    plaintext = secrets.token_bytes(16) + canonical(result.pop("payload"))
    result["payload_plain_hash"] = "0x" + sha256("VES_PAYLOAD_PLAIN_V1", plaintext).hex()
    aad, content_key, nonce = _associated_data(result), secrets.token_bytes(32), secrets.token_bytes(12)
    sealed = AESGCM(content_key).encrypt(nonce, plaintext, aad)
    result["payload_encrypted"] = {
        **deepcopy(_ENCRYPTION),
        "nonce_b64u": _encode(nonce),
        "ciphertext_b64u": _encode(sealed[:-16]),
        "tag_b64u": _encode(sealed[-16:]),
        "recipients": [_wrap(kid, key, content_key, aad) for kid, key in enumerate(recipients, 1)],
    }
    cipher_hash = _cipher_hash(result)
    assert cipher_hash is not None
    result["payload_cipher_hash"] = "0x" + cipher_hash.hex()
    result["agent_signature"] = "0x" + author.sign_bytes(signing_hash(result)).hex()
    return result


def _wrap(kid: int, public_key: str, content_key: bytes, aad: bytes) -> dict[str, Any]:
    try:
        key = X25519PublicKey.from_public_bytes(unhex(public_key.strip(), 32))
        wrapped = _SUITE.encrypt(content_key, key, info=aad)
    except ValueError:
        raise ValueError(f"recipient {kid}: expected an X25519 public key as 64 hex digits") from None
    return {"recipient_kid": kid, "enc_b64u": _encode(wrapped[:32]), "ct_b64u": _encode(wrapped[32:])}


def _associated_data(event: Mapping[str, Any]) -> bytes:
    return sha256("VES_PAYLOAD_AAD_V1", *_identity(event), unhex(event["payload_plain_hash"], 32))


def _encode(content: bytes) -> str:
    return urlsafe_b64encode(content).decode().rstrip("=")
