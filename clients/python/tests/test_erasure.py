"""An erased payload is accepted only with its own erasure event, signed by the sequencer."""

import hashlib
import json
import unittest
from pathlib import Path

import bowline_ves as ves

VECTORS = json.loads((Path(__file__).parents[2] / "vectors.json").read_text("utf-8"))
HEADER, *BODY, END = map(json.loads, VECTORS["exports"]["valid"].encode().splitlines())


def erasure(event, seed=bytes([9] * 32), **changes):
    payload = {name: event[name] for name in ("event_id", "sequence_number")}
    payload |= {"signing_hash": ves.signing_hash(event).hex(), "reason": "17", "requested_by": "admin", **changes}
    signer = ves.Agent("626f776c-696e-652e-6572-617375726573", seed)
    stream = ves.Stream(event["tenant_id"], event["store_id"])
    return {"erasure": signer.sign(stream, "bowline.payload_erased", "bowline.erasure", event["event_id"], payload)}


def verify(index, replacement, version=3):
    values = [{**HEADER, "bowline_export": version}, *BODY[:index], *replacement, *BODY[index + 1 :]]
    lines = [json.dumps(value).encode() + b"\n" for value in values]
    end = {**END["end"], "content_hash": hashlib.sha256(b"".join(lines)).hexdigest()}
    return ves.verify_export([*lines, json.dumps({"end": end}).encode()], unpinned=True)


class Erasures(unittest.TestCase):
    def test_each_event_needs_its_own_erasure(self):
        events = [(index, line) for index, line in enumerate(BODY) if "event" in line]
        for index, line in events:
            event = {**line["event"], "payload": None, "payload_removed": True}
            erased, valid = {**line, "event": event}, erasure(event)
            (found,) = verify(index, [valid, erased]).erasures
            self.assertEqual((found.sequence_number, found.reason), (event["sequence_number"], "17"))
            forged = erasure(event)
            forged["erasure"]["payload"]["reason"] = "18"
            for lines, problem in [
                ([erased], "signed erasure"),
                ([valid, line], "still has its payload"),
                ([valid, valid, erased], "followed by its event"),
                ([forged, erased], "payload_plain_hash"),
                ([erasure(event, bytes.fromhex(VECTORS["agent"]["seed"])), erased], "trusted sequencer key"),
                ([erasure(event, sequence_number=99), erased], "another event"),
                ([erasure(event, signing_hash="00" * 32), erased], "another event"),
                ([valid, {**line, "event": {**event, "agent_signature": "11" * 64}}], "agent_signature"),
            ]:
                with self.assertRaisesRegex(ves.ExportError, problem):
                    verify(index, lines)
            with self.assertRaisesRegex(ves.ExportError, "version 3"):
                verify(index, [valid, erased], version=1)

    def test_an_erased_event_may_have_been_encrypted(self):
        plain = next(line["event"] for line in BODY if "event" in line)
        event = {**plain, "payload_kind": 1, "payload_cipher_hash": "11" * 32, "payload": None, "payload_removed": True}
        key = bytes.fromhex(VECTORS["sequencer"]["public_key"])
        self.assertEqual(ves.verify_erasure({**event, **erasure(event)}, [key]).reason, "17")
        with self.assertRaisesRegex(ves.VerificationError, "signed erasure"):
            ves.verify_event(event, key)
