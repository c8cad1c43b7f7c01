"""The client against `clients/vectors.json`, which another program computed. Run it as `python3 -m unittest discover tests`."""

import hashlib
import json
import unittest
from pathlib import Path

import bowline_ves as ves

VECTORS = json.loads((Path(__file__).parents[2] / "vectors.json").read_text("utf-8"))
STREAM = ves.Stream(VECTORS["tenant_id"], VECTORS["store_id"])
AGENT = ves.Agent(VECTORS["agent"]["agent_id"], bytes.fromhex(VECTORS["agent"]["seed"]))
AGENT_KEY = bytes.fromhex(VECTORS["agent"]["public_key"])
SEQUENCER_KEY = bytes.fromhex(VECTORS["sequencer"]["public_key"])
SIGNER = VECTORS["sequencer"]["sequencer_id"], VECTORS["sequencer"]["key_version"]


def lines(text):
    return text.encode().splitlines(keepends=True)


class Vectors(unittest.TestCase):
    def test_json_has_one_canonical_form_or_none(self):
        for given, canonical in VECTORS["canonical"]:
            self.assertEqual(ves.canonical(ves.parse(given)).decode(), canonical)
        for given in VECTORS["refused"]:
            with self.assertRaises(ValueError, msg=given):
                ves.canonical(ves.parse(given))
        for value in (float("nan"), float("inf"), 2**53 + 1, 10**400, "\ud800", {1: 2}, b"bytes"):
            with self.assertRaises(ValueError, msg=str(value)[:40]):
                ves.canonical(value)

    def test_events_are_signed_and_verified(self):
        for event in VECTORS["events"]:
            names = ("event_type", "entity_type", "entity_id")
            given = {name: event[name] for name in ("event_id", "created_at")}
            signed = AGENT.sign(STREAM, *(event[name] for name in names), ves.parse(event["payload"]), **given)
            self.assertEqual(signed, ves.parse(event["envelope"]))
            self.assertEqual(ves.verify_event(signed, AGENT_KEY).hex(), event["signing_hash"])
            for changed in ({"payload": 1}, {"entity_id": "x"}, {"payload_plain_hash": "00" * 32}):
                with self.assertRaises(ves.VerificationError):
                    ves.verify_event({**signed, **changed}, AGENT_KEY)
            with self.assertRaises(ves.VerificationError):
                ves.verify_event(signed, bytes([1]) + bytes(31))

    def test_version_2_signs_the_controls(self):
        event = AGENT.sign(STREAM, "order.paid", "order", "1", {}, base_version=0, signing_version=2)
        ves.verify_event(event, AGENT_KEY)
        for changed in ({"base_version": None}, {"base_version": 1}, {"command_id": STREAM.store_id}, {"ves_version": 1}):
            with self.assertRaises(ves.VerificationError):
                ves.verify_event({**event, **changed}, AGENT_KEY)

    def test_stateset_events_verify(self):
        vectors = json.loads((Path(__file__).parents[2] / "stateset-vectors.json").read_text("utf-8"))
        key = bytes.fromhex(vectors["registration"]["public_key"])
        for event in vectors["events"]:
            ves.verify_event(event, key)
            for changed in vectors["invalid_members"]:
                with self.assertRaises(ves.VerificationError, msg=changed):
                    ves.verify_event({**event, "payload_encrypted": {**event["payload_encrypted"], **changed}}, key)

    def test_receipts_bind_number_and_time(self):
        for event in VECTORS["events"]:
            signed = ves.parse(event["envelope"])
            for receipt in (event["receipt"], event["receipt_together"]):
                ves.verify_receipt(receipt, signed, {SIGNER: SEQUENCER_KEY})
                finer = {"sequencedAt": receipt["sequencedAt"].replace("+", "000001+")}
                for changed in ({"sequenceNumber": 9}, {"sequencedAt": "2025-01-01T00:00:00+00:00"}, finer):
                    with self.assertRaises(ves.VerificationError):
                        ves.verify_receipt({**receipt, **changed}, signed, {SIGNER: SEQUENCER_KEY})
                for keys in ({SIGNER: AGENT_KEY}, {(SIGNER[0], 4): SEQUENCER_KEY}):
                    with self.assertRaises(ves.VerificationError):
                        ves.verify_receipt(receipt, signed, keys)

    def test_proofs_lead_to_the_commitments_root(self):
        ves.verify_commitment(VECTORS["commitment"])
        root = VECTORS["commitment"]["merkle_root"]
        for event in VECTORS["events"]:
            signed = ves.parse(event["envelope"])
            ves.verify_proof(event["proof"], signed, root)
            for changed in ({"sequence_number": 9}, {"leaf_index": event["proof"]["leaf_index"] + 4}):
                with self.assertRaises(ves.VerificationError):
                    ves.verify_proof({**event["proof"], **changed}, signed, root)
            with self.assertRaises(ves.VerificationError):
                ves.verify_proof(event["proof"], signed, "00" * 32)

    def test_what_no_signature_covers_is_named(self):
        *parts, last = VECTORS["exports"]["valid"].splitlines(keepends=True)
        content, end = "".join(parts).replace('{"event":{', '{"event":{"base_version":7,', 1), json.loads(last)
        end["end"]["content_hash"] = hashlib.sha256(content.encode()).hexdigest()
        report = ves.verify_export(lines(f"{content}{json.dumps(end)}\n"), sequencer_keys=[SEQUENCER_KEY])
        names = "header.exported_at end.head_sequence event.base_version commitment.batch_id commitment.committed_at"
        self.assertEqual(report.unproven, dict.fromkeys(names.split(), 1))

    def test_exports_of_every_release_verify(self):
        files = list((Path(__file__).parents[3] / "fixtures").glob("*/*/export*.ndjson"))
        self.assertGreaterEqual(len(files), 8)
        for file in files:
            text = file.read_text("utf-8")
            report = ves.verify_export(lines(text), unpinned=True)
            self.assertEqual(report.unproven.get("event.ambiguous_payload", 0), text.count('{"a":1,"a":1}'))

    def test_only_a_stored_payload_may_be_ambiguous(self):
        self.assertEqual(ves.parse_stored('{"payload":[{"a":1,"a":4.9999999999999999999}]}'), {"payload": [{"a": 5}]})
        for text in ('{"payload":1,"payload":1}', '{"payload":1,"a":1e-400}', '{"payload":9007199254740993}'):
            with self.assertRaises(ValueError):
                ves.parse_stored(text)

    def test_exports_are_whole_or_name_their_fault(self):
        for text in VECTORS["exports"].values():
            report = ves.verify_export(lines(text), sequencer_keys=[SEQUENCER_KEY])
            self.assertEqual((report.stream, report.sequence_end), (STREAM, 3))
            with self.assertRaises(ves.ExportError):
                ves.verify_export(lines(text), sequencer_keys=[AGENT_KEY])
        for broken in VECTORS["broken_exports"]:
            with self.assertRaises(ves.ExportError, msg=broken["what"]) as raised:
                ves.verify_export(lines(broken["text"]), unpinned=True)
            self.assertEqual(raised.exception.sequence_number, broken["sequence_number"], broken["what"])

    def test_a_resaved_export_verifies_and_a_damaged_one_does_not(self):
        valid = VECTORS["exports"]["valid"]
        for resave in (
            lambda text: "\ufeff" + text,
            lambda text: text.replace("\n", "\r\n"),
            lambda text: "\ufeff\n" + text.replace("\n", " \t\n\r\n") + " ",
            str.rstrip,
        ):
            self.assertEqual(ves.verify_export(lines(resave(valid)), unpinned=True), ves.verify_export(lines(valid), unpinned=True))
            for damaged in (valid[:-2], valid + "x", *(broken["text"] for broken in VECTORS["broken_exports"])):
                with self.assertRaises(ves.ExportError):
                    ves.verify_export(lines(resave(damaged)), unpinned=True)

    def test_a_utf16_export_names_its_encoding(self):
        for encoding in ("utf-16-le", "utf-16-be"):
            for mark in ("\ufeff", ""):
                with self.assertRaisesRegex(ves.ExportError, "saved as UTF-16"):
                    ves.verify_export((mark + VECTORS["exports"]["valid"]).encode(encoding).splitlines(keepends=True))

    def test_a_webhook_is_believed_if_it_is_signed_and_fresh(self):
        webhook = VECTORS["webhook"]
        secret, headers, body, now = webhook["secret"], webhook["headers"], webhook["body"].encode(), webhook["now"]
        self.assertEqual(ves.verify_webhook(secret, headers, body, now=now), headers["webhook-id"])
        for arguments in ((secret, headers, b"{}", now), (secret, headers, body, now + 600), (secret, {}, body, now)):
            with self.assertRaises(ves.VerificationError):
                ves.verify_webhook(*arguments[:3], now=arguments[3])

    def test_a_newer_format_asks_for_an_upgrade(self):
        for marker in ('"bowline_export":', '"ves_version":', '"version":'):
            with self.assertRaisesRegex(ves.ExportError, "upgrade the verifier") as caught:
                ves.verify_export(lines(VECTORS["exports"]["valid"].replace(marker, f'"added":0,{marker}9')))
            self.assertIsInstance(caught.exception.__cause__, ves.NewerFormatError)


if __name__ == "__main__":
    unittest.main()
