"""Encrypted payloads: round trips, wrong keys and altered events."""

import unittest
from unittest.mock import patch

from bowline_ves import Agent, Stream, VerificationError, verify_event
from bowline_ves.encryption import DecryptionKey, WrongKeyError, encrypt_event
from bowline_ves.signing import sha256

AGENT, KEYS = Agent.create(), [DecryptionKey.create(), DecryptionKey.create()]


def encrypted(payload, recipients=tuple(key.public_key for key in KEYS)):
    return encrypt_event(AGENT.sign(Stream.create(), "a", "b", "c", payload), AGENT, recipients)


class Encryption(unittest.TestCase):
    def test_only_recipients_decrypt(self):
        for payload in (None, {"é": [1.5, "😀"]}, "x" * 300_000):
            event = encrypted(payload)
            self.assertNotIn("payload", event)
            verify_event(event, AGENT.public_key)
            for key in KEYS:
                self.assertEqual(DecryptionKey.parse(key.export()).decrypt(event), payload)
            self.assertRaises(WrongKeyError, DecryptionKey.create().decrypt, event)
            self.assertRaises(VerificationError, KEYS[0].decrypt, {**event, "entity_id": "other"})

    def test_a_false_plaintext_hash_is_rejected(self):
        def false_hash(domain, *parts):
            return bytes(32) if "PLAIN" in domain else sha256(domain, *parts)

        with patch("bowline_ves.encryption.sha256", false_hash):
            event = encrypted(1)
        self.assertRaisesRegex(VerificationError, "payload_plain_hash", KEYS[0].decrypt, event)

    def test_invalid_keys_are_rejected(self):
        for recipients in ([], ["00" * 32], ["abc"], [KEYS[0].public_key] * 101):
            self.assertRaisesRegex(ValueError, "recipient", encrypted, 1, recipients)
        self.assertRaisesRegex(ValueError, "key file", DecryptionKey.parse, KEYS[0].public_key)
