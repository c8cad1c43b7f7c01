// A client of Bowline: signs events, appends and follows them, and checks receipts, proofs, exports and webhooks.

export type { Approval, CallState, Cause, Story, StoryStatus, StoryStep, StorySummary } from "./actions.js";
export { Call, CallError, CallFailed, CallTimeout, CallUnknown } from "./actions.js";
export { type Json, canonical, parse, parseStored } from "./canonical.js";
export { ChainClient, ChainError, OutcomeUnknown, type TransactionReceipt } from "./chain.js";
export { ApiError, Appended, Client, Rejected, type Rejection, type SequencedEvent } from "./client.js";
export { type Erasure, verifyErasure } from "./erasure.js";
export { ExportError, type ExportReport, type KnownKeys, verifyExport } from "./export.js";
export {
  type Commitment,
  type Proof,
  type Receipt,
  type SequencerKeys,
  leafHash,
  merkleRoot,
  verifyCommitment,
  verifyProof,
  verifyReceipt,
} from "./proofs.js";
export {
  Agent,
  type Bytes,
  type Draft,
  type EncryptedPayload,
  NewerFormatError,
  type SignedEvent,
  type Stream,
  VerificationError,
  createStream,
  signingHash,
  verifyEvent,
  verifyPayload,
} from "./signing.js";
export { type KeySuccession, followSuccessions } from "./succession.js";
export { Action, type Binding, type Invocation, type SignedTransaction, type TransactionFields, type U64, Wallet } from "./transactions.js";
export type { Checkpoint, Content, Policy, Report } from "./verifier.js";
export { verifyApproval, verifyBundle, verifyFiles } from "./verify.js";
export { verifyWebhook } from "./webhooks.js";
