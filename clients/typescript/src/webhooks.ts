// The signature of a webhook, after the convention of Standard Webhooks (standardwebhooks.com).

import { hmac } from "@noble/hashes/hmac.js";
import { sha256 } from "@noble/hashes/sha2.js";

import { VerificationError, concat, utf8 } from "./signing.js";

/** Seconds by which the signed time may differ from now. */
const TOLERANCE_SECS = 300;

/**
 * Checks a delivery and returns its id, which stays the same when the delivery is repeated.
 *
 * `secret` is one of the action's `signing_secrets`; `headers` are a `Headers` or an object as Node.js has it; `body` is what
 * came, byte for byte. Throws a `VerificationError` for a delivery that must not be believed.
 */
export function verifyWebhook(
  secret: string,
  headers: Headers | Readonly<Record<string, string | string[] | undefined>>,
  body: string | Uint8Array,
  now: Date = new Date(),
): string {
  const pairs = headers instanceof Headers ? [...headers.entries()] : Object.entries(headers);
  const given = new Map(pairs.map(([name, value]) => [name.toLowerCase(), String(value)]));
  const id = given.get("webhook-id") ?? "";
  const timestamp = given.get("webhook-timestamp") ?? "";
  if (!/^\d{1,15}$/.test(timestamp)) throw new VerificationError("webhook-timestamp is no number");
  if (Math.abs(now.getTime() / 1000 - Number(timestamp)) > TOLERANCE_SECS) {
    throw new VerificationError("webhook-timestamp is too far from now");
  }
  if (!secret.startsWith("whsec_")) throw new VerificationError("a secret is `whsec_` and base64");
  const key = Uint8Array.from(atob(secret.slice(6)), (character) => character.charCodeAt(0));
  const content = typeof body === "string" ? utf8(body) : body;
  const expected = btoa(String.fromCharCode(...hmac(sha256, key, concat(utf8(`${id}.${timestamp}.`), content))));
  for (const signature of (given.get("webhook-signature") ?? "").split(" ")) {
    if (isSame(signature, `v1,${expected}`)) return id;
  }
  throw new VerificationError("no signature is this secret's");
}

/** Compares in a time that does not tell how much is right. */
function isSame(given: string, expected: string): boolean {
  let difference = given.length ^ expected.length;
  for (let at = 0; at < expected.length; at += 1) difference |= given.charCodeAt(at) ^ expected.charCodeAt(at);
  return difference === 0;
}
