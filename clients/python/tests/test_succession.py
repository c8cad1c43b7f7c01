"""An export of version 3, whose sequencer key is the successor of the pinned one."""

import hashlib
import json
import unittest
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

import bowline_ves as ves

VECTORS = json.loads((Path(__file__).parents[2] / "vectors.json").read_text("utf-8"))
SIGNER = Ed25519PrivateKey.from_private_bytes(bytes([9] * 32))
PINNED = Ed25519PrivateKey.from_private_bytes(bytes(32))


def public(key):
    return key.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)


def succession(previous, successor):
    message = hashlib.sha256(b"BOWLINE_KEY_SUCCESSION_V1" + public(previous) + public(successor)).digest()
    return {
        "previous_key": public(previous).hex(),
        "next_key": public(successor).hex(),
        "previous_signature": previous.sign(message).hex(),
        "next_signature": successor.sign(message).hex(),
    }


def verify(successions, **options):
    header, *body, end = VECTORS["exports"]["valid"].encode().splitlines(keepends=True)
    header = {**json.loads(header), "bowline_export": 3, "key_successions": successions}
    lines, end = [json.dumps(header).encode() + b"\n", *body], json.loads(end)
    end["end"]["content_hash"] = hashlib.sha256(b"".join(lines)).hexdigest()
    return ves.verify_export([*lines, json.dumps(end).encode()], sequencer_keys=[public(PINNED)], **options)


class Successions(unittest.TestCase):
    def test_trust_moves_forward_from_a_pinned_key(self):
        valid = succession(PINNED, SIGNER)
        self.assertTrue(verify([valid]).sequencer_keys_pinned)
        with self.assertRaises(ves.ExportError):
            verify([valid], trust_successors=False)
        forged = {**valid, "previous_signature": valid["next_signature"]}
        for invalid in ([], [forged], [succession(SIGNER, PINNED)], [succession(PINNED, PINNED), valid]):
            with self.assertRaises(ves.ExportError):
                verify(invalid)
