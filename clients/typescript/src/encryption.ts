// Encrypts and decrypts payloads in the VES-ENC-1 format (docs/guides/encryption.md).
//
// This is a separate entry point, `bowline-ves/encryption`, so that other bundles do not include HPKE. It needs X25519 in WebCrypto.

import { Aes256Gcm, CipherSuite, DhkemX25519HkdfSha256, HkdfSha256 } from "@hpke/core";

import { type Json, canonical, parse } from "./canonical.js";
import {
  type Agent,
  type Bytes,
  type EncryptedPayload,
  type SignedEvent,
  VerificationError,
  base64url,
  cipherHash,
  concat,
  hex,
  identity,
  sha256,
  signingHash,
  unhex,
  utf8,
  verifyPayload,
} from "./signing.js";

/** Recipients of one event. A reader tries each of them, so this also bounds the cost of decryption. */
export const RECIPIENTS_MAX = 100;
const SUITE = new CipherSuite({ kem: new DhkemX25519HkdfSha256(), kdf: new HkdfSha256(), aead: new Aes256Gcm() });

/** The event is intact, but was encrypted to other keys. */
export class WrongKeyError extends Error {
  override name = "WrongKeyError";
}

/** A recipient's X25519 private key. */
export class DecryptionKey {
  readonly #secret: Bytes;

  constructor(privateKey: Uint8Array) {
    if (privateKey.length !== 32) throw new TypeError("a private key has 32 bytes");
    this.#secret = new Uint8Array(privateKey);
  }

  /** Generates a key. */
  static create(): DecryptionKey {
    return new DecryptionKey(random(32));
  }

  /** Parses the text of a key file, which the CLI and all clients share. */
  static parse(text: string): DecryptionKey {
    try {
      return new DecryptionKey(unhex(JSON.parse(text.trim()).x25519_private_key, 32));
    } catch {
      // The original message could quote the secret.
      throw new TypeError("expected a key file from `bowline encryption keygen`");
    }
  }

  /** The key that authors encrypt to, in hex. */
  async publicKey(): Promise<string> {
    const { x } = await crypto.subtle.exportKey("jwk", await SUITE.kem.deserializePrivateKey(this.#secret.buffer));
    return `0x${hex(base64url(x ?? "", 32))}`;
  }

  /** The text of a key file, which contains the secret. */
  async export(): Promise<string> {
    return JSON.stringify({ public_key: await this.publicKey(), x25519_private_key: `0x${hex(this.#secret)}` });
  }

  /** Returns the payload after checking both payload hashes. `verifyEvent` checks the signature. */
  async decrypt(event: SignedEvent): Promise<Json> {
    verifyPayload(event);
    const encrypted = event.payload_encrypted;
    if (
      encrypted?.enc_version !== 1 ||
      !encrypted.recipients.every((one) => one.enc_b64u) ||
      !matches(cipherHash(event, encrypted), event.payload_cipher_hash ?? "")
    ) {
      throw new VerificationError("the event has no payload in the VES-ENC-1 format");
    }
    const aad = associatedData(event);
    const key = await crypto.subtle.importKey("raw", await this.#contentKey(encrypted, aad), "AES-GCM", false, ["decrypt"]);
    const sealed = concat(base64url(encrypted.ciphertext_b64u), base64url(encrypted.tag_b64u));
    try {
      const algorithm = { name: "AES-GCM", iv: base64url(encrypted.nonce_b64u), additionalData: aad };
      const plaintext = new Uint8Array(await crypto.subtle.decrypt(algorithm, key, sealed));
      const payload = parse(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(plaintext.subarray(16))) as Json;
      const found = sha256("VES_PAYLOAD_PLAIN_V1", plaintext.subarray(0, 16), utf8(canonical(payload)));
      if (matches(found, event.payload_plain_hash)) return payload;
    } catch {
      // Reported below, without a parser's message that could quote the plaintext.
    }
    throw new VerificationError("the payload does not match its authentication tag or payload_plain_hash");
  }

  async #contentKey({ recipients }: EncryptedPayload, aad: Bytes): Promise<ArrayBuffer> {
    if (recipients.length > RECIPIENTS_MAX) throw new VerificationError(`the event has more than ${RECIPIENTS_MAX} recipients`);
    const recipientKey = await SUITE.kem.deserializePrivateKey(this.#secret.buffer);
    for (const one of recipients) {
      const context = { recipientKey, enc: base64url(one.enc_b64u).buffer, info: aad.buffer };
      const contentKey = await SUITE.open(context, base64url(one.ct_b64u).buffer).catch(() => undefined);
      if (contentKey) return contentKey;
    }
    throw new WrongKeyError("the event is not encrypted to this key");
  }
}

/**
 * Returns a copy of an event from `author.sign`, encrypted to these public keys and signed again.
 * Encryption is randomized. To retry an append, resend the result: a second encryption is rejected as `duplicate_event_id`.
 */
export async function encryptEvent(event: SignedEvent, author: Agent, recipients: readonly string[]): Promise<SignedEvent> {
  if (!Array.isArray(recipients) || recipients.length < 1 || recipients.length > RECIPIENTS_MAX) {
    throw new TypeError(`an encrypted event needs a list of 1 to ${RECIPIENTS_MAX} recipients`);
  }
  const { payload, ...envelope } = event;
  if (event.payload_kind !== 0 || payload === undefined || event.payload_removed) throw new TypeError("the event has no plaintext payload");
  const plaintext = concat(random(16), utf8(canonical(payload)));
  const hashed = { ...envelope, payload_kind: 1, payload_plain_hash: `0x${hex(sha256("VES_PAYLOAD_PLAIN_V1", plaintext))}` };
  const [aad, contentKey, nonce] = [associatedData(hashed), random(32), random(12)];
  const key = await crypto.subtle.importKey("raw", contentKey, "AES-GCM", false, ["encrypt"]);
  const sealed = await crypto.subtle.encrypt({ name: "AES-GCM", iv: nonce, additionalData: aad }, key, plaintext);
  const encrypted: EncryptedPayload = {
    enc_version: 1,
    aead: "AES-256-GCM",
    nonce_b64u: encode(nonce.buffer),
    ciphertext_b64u: encode(sealed.slice(0, -16)),
    tag_b64u: encode(sealed.slice(-16)),
    hpke: { mode: "base", kem: "X25519-HKDF-SHA256", kdf: "HKDF-SHA256", aead: "AES-256-GCM" },
    recipients: await Promise.all(recipients.map((publicKey, index) => wrap(index + 1, publicKey, contentKey, aad))),
  };
  const result = { ...hashed, payload_encrypted: encrypted, payload_cipher_hash: `0x${hex(cipherHash(hashed, encrypted))}` };
  return { ...result, agent_signature: `0x${hex(await author.signBytes(signingHash(result)))}` };
}

async function wrap(kid: number, publicKey: string, contentKey: Bytes, aad: Bytes): Promise<EncryptedPayload["recipients"][number]> {
  try {
    const recipientPublicKey = await SUITE.kem.deserializePublicKey(unhex(publicKey.trim(), 32).buffer);
    const { enc, ct } = await SUITE.seal({ recipientPublicKey, info: aad.buffer }, contentKey.buffer);
    return { recipient_kid: kid, enc_b64u: encode(enc), ct_b64u: encode(ct) };
  } catch (cause) {
    throw new TypeError(`recipient ${kid}: expected an X25519 public key as 64 hex digits`, { cause });
  }
}

function associatedData(event: SignedEvent): Bytes {
  return sha256("VES_PAYLOAD_AAD_V1", ...identity(event), unhex(event.payload_plain_hash, 32));
}

function matches(hash: Bytes, stated: string): boolean {
  return hex(hash) === hex(unhex(stated, 32));
}

function random(length: number): Bytes {
  return crypto.getRandomValues(new Uint8Array(length));
}

function encode(bytes: ArrayBuffer): string {
  const binary = Array.from(new Uint8Array(bytes), (byte) => String.fromCharCode(byte)).join("");
  return btoa(binary).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}
