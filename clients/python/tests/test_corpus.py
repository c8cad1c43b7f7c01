"""The corpus that every front end of the verifier runs."""

import json
import unittest
from pathlib import Path

from bowline_ves import ExportError, VerificationError, verify_approval, verify_bundle, verify_export, verify_files

ROOT = Path(__file__).resolve().parents[3]
CASES = {case["name"]: case for case in json.loads((ROOT / "crates/verify/corpus/cases.json").read_bytes())}


class Corpus(unittest.TestCase):
    def test_every_case_has_its_verdict(self):
        for name, case in CASES.items():
            with self.subTest(name):
                report = verify_files({path: (ROOT / path).read_bytes() for path in case["files"]}, **case["policy"])
                self.assertEqual((report.verdict, bool(report)), (case["verdict"], case["verdict"] == "verified"))
                self.assertIn(case["says"], json.dumps(vars(report)))

    def test_the_independent_export_verifier_agrees(self):
        exports = [
            case
            for case in CASES.values()
            if case["command"] == "export" and set(case["policy"]) <= {"sequencer_keys", "agent_keys"}
        ]
        self.assertGreater(len(exports), 15)
        for case in exports:
            keys = [bytes.fromhex(key.removeprefix("0x")) for key in case["policy"]["sequencer_keys"]]
            agent_keys = {
                (pin["agent_id"], pin["key_id"]): bytes.fromhex(pin["public_key"].removeprefix("0x"))
                for pin in case["policy"].get("agent_keys", [])
            }
            with self.subTest(case["name"]), (ROOT / case["files"][0]).open("rb") as file:
                if case["exit"] == 0:
                    verify_export(file, sequencer_keys=keys, agent_keys=agent_keys, unpinned=True)
                else:
                    self.assertRaises(ExportError, verify_export, file, sequencer_keys=keys, agent_keys=agent_keys, unpinned=True)

    def test_the_independent_export_verifier_leaves_checkpoints_unproven(self):
        exports = [case for case in CASES.values() if case["command"] == "export" and "witness_policy" in case["policy"]]
        self.assertGreater(len(exports), 5)
        for case in exports:
            with self.subTest(case["name"]), (ROOT / case["files"][0]).open("rb") as file:
                self.assertIn("checkpoint", verify_export(file, unpinned=True).unproven)

    def test_verify_bundle_enforces_agent_keys(self):
        honest, forged = CASES["bundle of a pinned author"], CASES["bundle with a second key"]
        report = verify_bundle((ROOT / honest["files"][0]).read_bytes(), **honest["policy"])
        self.assertEqual([pin["matched"] for pin in report.pins if pin["kind"] == "agent_key"], [True])
        self.assertRaises(VerificationError, verify_bundle, (ROOT / forged["files"][0]).read_bytes(), **forged["policy"])

    def test_bundles_and_approvals_need_their_own_kind_of_file_and_a_pinned_key(self):
        pairs = [("approval", verify_approval, verify_bundle), ("bundle", verify_bundle, verify_approval)]
        for name, verify, other in pairs:
            path, policy = ROOT / CASES[name]["files"][0], CASES[name]["policy"]
            with path.open("rb") as file:
                self.assertTrue(verify(file, **policy))
            self.assertEqual(verify(path.read_bytes(), strict=False).verdict, "unpinned")
            self.assertRaises(VerificationError, verify, path.read_bytes())
            self.assertRaises(VerificationError, other, path.read_bytes(), **policy)
