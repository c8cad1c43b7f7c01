"""The signature of a webhook, after the convention of Standard Webhooks (standardwebhooks.com)."""

from __future__ import annotations

import binascii
import hmac
import time
from base64 import b64decode
from collections.abc import Mapping

from .signing import VerificationError

#: Seconds by which the signed time may differ from now.
TOLERANCE_SECS = 300


def verify_webhook(secret: str, headers: Mapping[str, str], body: bytes, *, now: float | None = None) -> str:
    """Checks a delivery and returns its id, which stays the same when the delivery is repeated.

    `secret` is one of the action's `signing_secrets`; `body` are the bytes as they came. Raises `VerificationError`
    for a delivery that must not be believed.
    """
    given = {name.lower(): value for name, value in headers.items()}
    delivery, timestamp = given.get("webhook-id", ""), given.get("webhook-timestamp", "")
    if not timestamp.isascii() or not timestamp.isdecimal():
        raise VerificationError("webhook-timestamp is no number")
    if abs((time.time() if now is None else now) - int(timestamp)) > TOLERANCE_SECS:
        raise VerificationError("webhook-timestamp is too far from now")
    if not secret.startswith("whsec_"):
        raise VerificationError("a secret is `whsec_` and base64")
    expected = hmac.digest(b64decode(secret[6:], validate=True), f"{delivery}.{timestamp}.".encode() + body, "sha256")
    for signature in given.get("webhook-signature", "").split(" "):
        version, _, encoded = signature.partition(",")
        try:
            if version == "v1" and hmac.compare_digest(b64decode(encoded, validate=True), expected):
                return delivery
        except binascii.Error:
            continue
    raise VerificationError("no signature is this secret's")
