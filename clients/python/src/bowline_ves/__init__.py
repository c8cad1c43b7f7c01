"""A client of Bowline: signs events, appends and follows them, and checks receipts, proofs, exports and webhooks."""

from .actions import Approval, Call, CallError, CallFailed, CallState, CallTimeout, CallUnknown, Story, StoryStatus, StorySummary
from .async_client import AsyncCall, AsyncClient
from .canonical import Json, canonical, parse, parse_stored
from .chain import ChainClient, ChainError, OutcomeUnknown
from .client import ApiError, Appended, Client, Rejected
from .erasure import Erasure, verify_erasure
from .export import ExportError, ExportReport, verify_export
from .proofs import SequencerKeys, leaf_hash, merkle_root, verify_commitment, verify_proof, verify_receipt
from .signing import Agent, Event, NewerFormatError, Stream, VerificationError, signing_hash, verify_event
from .succession import follow_successions
from .transactions import Action, SignedTransaction, Wallet
from .verifier import Report, verify_approval, verify_bundle, verify_files
from .webhooks import verify_webhook

__all__ = [
    "Action",
    "Agent",
    "ApiError",
    "Appended",
    "Approval",
    "AsyncCall",
    "AsyncClient",
    "Call",
    "CallError",
    "CallFailed",
    "CallState",
    "CallTimeout",
    "CallUnknown",
    "ChainClient",
    "ChainError",
    "Client",
    "Erasure",
    "Event",
    "ExportError",
    "ExportReport",
    "Json",
    "NewerFormatError",
    "OutcomeUnknown",
    "Rejected",
    "Report",
    "SequencerKeys",
    "SignedTransaction",
    "Story",
    "StoryStatus",
    "StorySummary",
    "Stream",
    "VerificationError",
    "Wallet",
    "canonical",
    "follow_successions",
    "leaf_hash",
    "merkle_root",
    "parse",
    "parse_stored",
    "signing_hash",
    "verify_approval",
    "verify_bundle",
    "verify_commitment",
    "verify_erasure",
    "verify_event",
    "verify_export",
    "verify_files",
    "verify_proof",
    "verify_receipt",
    "verify_webhook",
]
