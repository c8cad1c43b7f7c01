"""A client of Bowline: signs events, appends and follows them, and checks receipts, proofs, exports and webhooks."""

from .canonical import Json, canonical, parse, parse_stored
from .client import ApiError, Appended, Client, Rejected
from .export import ExportError, ExportReport, verify_export
from .proofs import SequencerKeys, leaf_hash, merkle_root, verify_commitment, verify_proof, verify_receipt
from .signing import Agent, Event, NewerFormatError, Stream, VerificationError, signing_hash, verify_event
from .webhooks import verify_webhook

__all__ = [
    "Agent",
    "ApiError",
    "Appended",
    "Client",
    "Event",
    "ExportError",
    "ExportReport",
    "Json",
    "NewerFormatError",
    "Rejected",
    "SequencerKeys",
    "Stream",
    "VerificationError",
    "canonical",
    "leaf_hash",
    "merkle_root",
    "parse",
    "parse_stored",
    "signing_hash",
    "verify_commitment",
    "verify_event",
    "verify_export",
    "verify_proof",
    "verify_receipt",
    "verify_webhook",
]
