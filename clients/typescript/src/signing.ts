// Signed events: an agent's key, the bytes that it signs, and the check of a signature (docs/reference/signing.md).
//
// Nothing here touches a network or a disk. SHA-256 comes from @noble/hashes, Ed25519 from the platform's WebCrypto. Where that
// is missing, as on a page that came over plain http, @noble/ed25519 checks signatures.

import * as ed25519 from "@noble/ed25519";
import { sha256 as digest, sha512 } from "@noble/hashes/sha2.js";

import { type Json, canonical } from "./canonical.js";
import { isStateSetPayload } from "./stateset-payload.js";

export type Bytes = Uint8Array<ArrayBuffer>;

/** Something is not what it claims to be; the message says what. */
export class VerificationError extends Error {
  override name = "VerificationError";
}

/** The document requires a newer verifier. It is unverified, which is not evidence of tampering. */
export class NewerFormatError extends VerificationError {}

/** Throws a `NewerFormatError` if a version marker is newer than the supported version. */
export function checkFormat(name: string, found: unknown, supported: number): void {
  if (typeof found === "number" && found > supported) {
    throw new NewerFormatError(`${name} format version ${found} is newer than the supported version ${supported}; upgrade the verifier`);
  }
}

/** Checks the version markers of an event, and of its receipt if one is given. */
export function checkEventFormat(event: SignedEvent, receipt?: { readonly attestation?: { readonly version: number } }): void {
  checkFormat("VES", event.ves_version, 2);
  checkFormat("encrypted payload", event.payload_encrypted?.enc_version, 3);
  checkFormat("attestation", receipt?.attestation?.version, 3);
}

/** A tenant and a store, with sequence numbers of its own. */
export interface Stream {
  readonly tenant_id: string;
  readonly store_id: string;
}

/** A stream of a new tenant. */
export function createStream(): Stream {
  return { tenant_id: crypto.randomUUID(), store_id: crypto.randomUUID() };
}

/** An event as an agent signed it. */
export interface SignedEvent extends Stream {
  readonly ves_version: number;
  readonly event_id: string;
  readonly source_agent_id: string;
  readonly agent_key_id: number;
  readonly entity_type: string;
  readonly entity_id: string;
  readonly event_type: string;
  readonly created_at: string;
  /** 0 for a plain payload, 1 for an encrypted one. */
  readonly payload_kind: number;
  readonly payload?: Json;
  readonly payload_encrypted?: EncryptedPayload;
  /** The payload was pruned or erased. */
  readonly payload_removed?: boolean;
  /** The event that accounts for an erased payload; see `verifyErasure`. */
  readonly erasure?: SignedEvent;
  readonly payload_plain_hash: string;
  readonly payload_cipher_hash?: string;
  readonly agent_signature: string;
  readonly agent_signature_scheme?: number;
  /** Signed only in version 2. */
  readonly command_id?: string;
  /** Signed only in version 2. */
  readonly base_version?: number;
}

/** An encrypted payload of version 1. */
export interface EncryptedPayload {
  readonly enc_version: number;
  readonly aead: string;
  readonly nonce_b64u: string;
  readonly ciphertext_b64u: string;
  readonly tag_b64u: string;
  readonly hpke: { readonly mode: string; readonly kem: string; readonly kdf: string; readonly aead: string };
  readonly recipients: readonly { readonly recipient_kid: number; readonly enc_b64u: string; readonly ct_b64u: string }[];
}

/** The content of an event. */
export interface Draft {
  readonly eventType: string;
  readonly entityType: string;
  readonly entityId: string;
  readonly payload: Json;
  /** A random UUID if absent. */
  readonly eventId?: string;
  /** RFC 3339; now if absent. */
  readonly createdAt?: string;
  /** The intent, a UUID; signed only in version 2. */
  readonly commandId?: string;
  /** The entity's version that the client saw; signed only in version 2. */
  readonly baseVersion?: number;
  /** 1 if absent. */
  readonly signingVersion?: 1 | 2;
}

const ZERO_HEX = "00".repeat(32);
/** The tenant of chains' streams, whose old events may be without their payload. */
const PUBLIC_TENANT = "cfb66e86-6bd9-53be-9a38-0395782ecbf3";
/** What stands before the seed of an Ed25519 key in PKCS #8. */
const PKCS8 = "302e020100300506032b657004220420";
/** Points of small order without their sign: a signature under such a key holds for any message. */
const SMALL_ORDER = [
  "00".repeat(32),
  `01${"00".repeat(31)}`,
  `ec${"ff".repeat(30)}7f`,
  "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
  "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
];

/** An agent and its Ed25519 key. Keep `seed`: it is the secret key. */
export class Agent {
  readonly agentId: string;
  readonly keyId: number;
  readonly #seed: Bytes;

  constructor(agentId: string, seed: Uint8Array, keyId = 1) {
    if (seed.length !== 32) throw new TypeError("a seed has 32 bytes");
    this.agentId = agentId;
    this.keyId = keyId;
    this.#seed = new Uint8Array(seed);
  }

  /** A new agent with a random key. */
  static create(): Agent {
    return new Agent(crypto.randomUUID(), crypto.getRandomValues(new Uint8Array(32)));
  }

  get seed(): Bytes {
    return new Uint8Array(this.#seed);
  }

  async publicKey(): Promise<Bytes> {
    const { x } = await crypto.subtle.exportKey("jwk", await this.#key());
    return base64url(x ?? "", 32);
  }

  async signBytes(message: Bytes): Promise<Bytes> {
    return new Uint8Array(await crypto.subtle.sign("Ed25519", await this.#key(), message));
  }

  /**
   * A signed event, ready to be appended. Keep it until its receipt is there: the same event may be sent any number of
   * times, a new one with the same content is another event.
   */
  async sign(stream: Stream, draft: Draft): Promise<SignedEvent> {
    label("entityType", draft.entityType, 128);
    label("entityId", draft.entityId, 512);
    label("eventType", draft.eventType, 256);
    const unsigned = {
      ves_version: draft.signingVersion ?? 1,
      event_id: draft.eventId ?? crypto.randomUUID(),
      tenant_id: stream.tenant_id,
      store_id: stream.store_id,
      source_agent_id: this.agentId,
      agent_key_id: this.keyId,
      entity_type: draft.entityType,
      entity_id: draft.entityId,
      event_type: draft.eventType,
      created_at: draft.createdAt ?? new Date().toISOString(),
      payload_kind: 0,
      payload: draft.payload,
      payload_plain_hash: `0x${hex(plainHash(draft.payload))}`,
      payload_cipher_hash: `0x${ZERO_HEX}`,
      ...(draft.commandId === undefined ? {} : { command_id: draft.commandId }),
      ...(draft.baseVersion === undefined ? {} : { base_version: draft.baseVersion }),
    };
    return { ...unsigned, agent_signature: `0x${hex(await this.signBytes(signingHash(unsigned)))}` };
  }

  #key(): Promise<CryptoKey> {
    const key = concat(unhex(PKCS8, 16), this.#seed);
    return crypto.subtle.importKey("pkcs8", key, "Ed25519", true, ["sign"]);
  }
}

/** The 32 bytes that the agent signs. */
export function signingHash(event: Omit<SignedEvent, "agent_signature">): Bytes {
  const inner = sha256(
    "VES_EVENTSIG_V1",
    u32(event.ves_version),
    ...identity(event),
    u32(event.payload_kind),
    unhex(event.payload_plain_hash, 32),
    unhex(event.payload_cipher_hash ?? ZERO_HEX, 32),
  );
  if (event.ves_version !== 2) return inner;
  const command = event.command_id == null ? Uint8Array.of(0) : concat(Uint8Array.of(1), uuid(event.command_id));
  const base = event.base_version == null ? Uint8Array.of(0) : concat(Uint8Array.of(1), u64(event.base_version));
  return sha256("VES_EVENTSIG_V2", inner, command, base);
}

/**
 * Checks payload, hashes and signature of an event; returns its signing hash. An event of the API has to be read with
 * `parse`, so that no number and no name is lost on the way. Of a hybrid signature, only the Ed25519 half is checked.
 */
export async function verifyEvent(event: SignedEvent, publicKey: Bytes): Promise<Bytes> {
  verifyPayload(event);
  const signed = signingHash(event);
  if (!(await isSigned(publicKey, signed, unhex(event.agent_signature, 64)))) {
    throw new VerificationError("agent_signature is not that key's signature over this event");
  }
  return signed;
}

/** Whether the signature is the key's; strict, so that one signature fits one message and one key. */
export async function isSigned(publicKey: Bytes, message: Bytes, signature: Bytes): Promise<boolean> {
  if (signature.length !== 64 || !isStrong(publicKey) || !isStrong(signature.subarray(0, 32))) return false;
  if (globalThis.crypto?.subtle !== undefined) {
    try {
      const key = await crypto.subtle.importKey("raw", publicKey, "Ed25519", false, ["verify"]);
      return await crypto.subtle.verify("Ed25519", key, signature, message);
    } catch (error) {
      // Bytes that are no point of the curve. A platform without Ed25519 must not pass for a wrong signature.
      if (!(error instanceof DOMException && error.name === "NotSupportedError")) return false;
    }
  }
  ed25519.hashes.sha512 ??= (bytes) => new Uint8Array(sha512(bytes));
  return ed25519.verify(signature, message, publicKey, { zip215: false });
}

/** The hash of a preimage: its ASCII domain, then its parts. */
export function sha256(domain: string, ...parts: Uint8Array[]): Bytes {
  return new Uint8Array(digest(concat(utf8(domain), ...parts)));
}

export function utf8(text: string): Bytes {
  return new Uint8Array(new TextEncoder().encode(text));
}

export function u32(number: number): Bytes {
  if (!Number.isInteger(number) || number < 0 || number > 0xffffffff) {
    throw new VerificationError(`${number} is not an integer of 32 bits`);
  }
  const bytes = new Uint8Array(4);
  new DataView(bytes.buffer).setUint32(0, number);
  return bytes;
}

export function u64(number: number): Bytes {
  if (!Number.isSafeInteger(number) || number < 0) throw new VerificationError(`${number} is not a sequence number`);
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(number));
  return bytes;
}

/** A text or bytes behind their length. */
export function sized(value: string | Uint8Array): Bytes {
  const content = typeof value === "string" ? utf8(value) : value;
  return concat(u32(content.length), content);
}

export function uuid(text: string): Bytes {
  if (!/^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i.test(text)) throw new VerificationError(`${text} is not a UUID`);
  return unhex(text.replaceAll("-", ""), 16);
}

export function hex(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Hex with or without `0x`, of exactly this many bytes. */
export function unhex(text: string, length: number): Bytes {
  const digits = text.startsWith("0x") ? text.slice(2) : text;
  if (digits.length !== 2 * length || !/^[0-9a-f]*$/i.test(digits)) {
    throw new VerificationError(`expected ${length} bytes of hex, found ${digits.slice(0, 48)}`);
  }
  return Uint8Array.from({ length }, (_, at) => Number.parseInt(digits.slice(2 * at, 2 * at + 2), 16));
}

export function concat(...parts: Uint8Array[]): Bytes {
  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

function label(name: string, text: string, bytesMax: number): void {
  const { length } = utf8(text);
  if (length < 1 || length > bytesMax || text.includes("\0")) throw new TypeError(`${name}: 1 to ${bytesMax} bytes without NUL`);
}

function isStrong(point: Uint8Array): boolean {
  if (point.length !== 32) return false;
  const unsigned = new Uint8Array(point);
  unsigned[31] = (unsigned[31] ?? 0) & 0x7f;
  const text = hex(unsigned);
  // From the field's prime on, a coordinate is a second spelling of a smaller one.
  const isReduced = text.slice(2) !== `${"ff".repeat(30)}7f` || (unsigned[0] ?? 0) < 0xed;
  return isReduced && !SMALL_ORDER.includes(text);
}

export function identity(event: Omit<SignedEvent, "agent_signature">): Bytes[] {
  return [
    uuid(event.tenant_id),
    uuid(event.store_id),
    uuid(event.event_id),
    uuid(event.source_agent_id),
    u32(event.agent_key_id),
    sized(event.entity_type),
    sized(event.entity_id),
    sized(event.event_type),
    sized(event.created_at),
  ];
}

function plainHash(payload: Json): Bytes {
  return sha256("VES_PAYLOAD_PLAIN_V1", utf8(canonical(payload)));
}

export function checkVersion(event: SignedEvent): void {
  checkEventFormat(event);
  if (![1, 2].includes(event.ves_version) || ![0, 1, 3].includes(event.agent_signature_scheme ?? 0)) {
    throw new VerificationError("the event is of another version, or signed with another scheme than Ed25519");
  }
}

/** Checks that the hashes of an event are those of its payload. It needs no key, and says nothing of the author. */
export function verifyPayload(event: SignedEvent): void {
  checkVersion(event);
  if (event.payload_kind === 1 && event.payload_removed) {
    throw new VerificationError("an encrypted payload may be missing only with a signed erasure");
  }
  const cipher = hex(unhex(event.payload_cipher_hash ?? ZERO_HEX, 32));
  if (event.payload_kind === 1 && event.payload_encrypted) {
    if (stateSetCipherHash(event, event.payload_encrypted) === cipher) return;
    if (event.payload_encrypted.enc_version !== 1 || hex(cipherHash(event, event.payload_encrypted)) !== cipher) {
      throw new VerificationError("payload_cipher_hash is not the hash of the encrypted payload");
    }
    return;
  }
  if (event.payload_kind !== 0 || cipher !== ZERO_HEX || event.payload_encrypted || event.payload === undefined) {
    throw new VerificationError("the payload is neither plain nor encrypted");
  }
  if (event.payload_removed) {
    if (event.payload !== null || event.tenant_id.toLowerCase() !== PUBLIC_TENANT) {
      throw new VerificationError("only a chain's event may omit its payload without a signed erasure");
    }
    return;
  }
  if (hex(plainHash(event.payload)) !== hex(unhex(event.payload_plain_hash, 32))) {
    throw new VerificationError("payload_plain_hash is not the hash of the payload");
  }
}

function stateSetCipherHash(event: SignedEvent, encrypted: EncryptedPayload): string | undefined {
  if (!isStateSetPayload({ ...encrypted })) return undefined;
  const hash = sha256(
    "VES_PAYLOAD_CIPHER_V1",
    base64url(encrypted.nonce_b64u, 12),
    sha256("VES_PAYLOAD_AAD_V1", u32(event.ves_version), ...identity(event), unhex(event.payload_plain_hash, 32)),
    base64url(encrypted.ciphertext_b64u),
    base64url(encrypted.tag_b64u, 16),
    sha256("VES_RECIPIENTS_V1", utf8(canonical(encrypted.recipients))),
  );
  return hex(hash);
}

export function cipherHash(event: SignedEvent, encrypted: EncryptedPayload): Bytes {
  const { enc_version, aead, hpke, recipients } = encrypted;
  const names = [enc_version, aead, hpke.mode, hpke.kem, hpke.kdf, hpke.aead].join();
  const ascend = recipients.every((one, at) => at === 0 || one.recipient_kid > (recipients[at - 1]?.recipient_kid ?? 0));
  if (names !== "1,AES-256-GCM,base,X25519-HKDF-SHA256,HKDF-SHA256,AES-256-GCM" || recipients.length === 0 || !ascend) {
    throw new VerificationError("payload_encrypted is not of version 1, or its recipients do not ascend");
  }
  const associated = sha256("VES_PAYLOAD_AAD_V1", ...identity(event), unhex(event.payload_plain_hash, 32));
  const wrapped = recipients.flatMap((one) => [
    u32(one.recipient_kid),
    sized(base64url(one.enc_b64u, 32)),
    sized(base64url(one.ct_b64u, 48)),
  ]);
  return sha256(
    "VES_PAYLOAD_CIPHER_V1",
    u32(1),
    base64url(encrypted.nonce_b64u, 12),
    associated,
    sized(base64url(encrypted.ciphertext_b64u)),
    base64url(encrypted.tag_b64u, 16),
    sha256("VES_RECIPIENTS_V1", ...wrapped),
  );
}

export function base64url(text: string, length?: number): Bytes {
  const binary = atob(text.replace(/=+$/, "").replaceAll("-", "+").replaceAll("_", "/"));
  if (length !== undefined && binary.length !== length) {
    throw new VerificationError(`expected ${length} bytes of base64url, found ${binary.length}`);
  }
  return Uint8Array.from(binary, (character) => character.charCodeAt(0));
}
