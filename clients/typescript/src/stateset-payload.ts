// The structure of encrypted payloads as StateSet's clients write them (docs/reference/signing.md).
//
// The cipher hash does not bind algorithm names or the CLI's copies of the wrapped keys, so they must have the one valid value.

import { type Json, canonical } from "./canonical.js";

type PayloadMember = "enc_version" | "aead" | "hpke" | "recipients";
type RecipientMember = "recipient_kid" | `${"enc" | "x25519_enc" | "mlkem_ct" | "wrap_nonce" | "ct"}_b64u`;
type Members = Readonly<Partial<Record<PayloadMember | RecipientMember, Json>>>;

const SUITE = { kdf: "HKDF-SHA256", aead: "AES-256-GCM" };
const ML_KEM = "ct_b64u,mlkem_ct_b64u,recipient_kid,wrap_alg,wrap_nonce_b64u";
/** By `enc_version`: the wrap scheme, the rest of `hpke`, and the sorted members of a recipient. */
const VERSIONS = new Map<unknown, [number, Record<string, string>, string]>([
  [1, [1, { mode: "base", kem: "X25519-HKDF-SHA256" }, "ct_b64u,enc_b64u,recipient_kid"]],
  [2, [3, { mode: "hybrid-base", kem: "x25519+mlkem768", sig: "ed25519+mldsa65" }, `${ML_KEM},x25519_enc_b64u`]],
  [3, [2, { mode: "pqc-base", kem: "mlkem768" }, ML_KEM]],
]);
const REQUIRED = ["enc_version", "aead", "hpke", "nonce_b64u", "ciphertext_b64u", "tag_b64u", "recipients"];

/** Whether every member that the hash does not bind has its expected value. */
export function isStateSetPayload(payload: Members): boolean {
  const version = VERSIONS.get(payload.enc_version);
  if (!version) return false;
  const [scheme, hpke, members] = version;
  const recipients = objects(payload.recipients);
  if (payload.aead !== SUITE.aead || canonical(payload.hpke ?? null) !== canonical({ ...hpke, ...SUITE })) return false;
  if (recipients.length === 0 || recipients.some((one) => Object.keys(one).sort().join() !== members)) return false;
  return Object.entries(payload).every(([name, value]) => {
    if (["key_wrap_params", "keyWrapParams"].includes(name)) return canonical(value ?? null) === canonical({ scheme, ...SUITE });
    if (!["recipient_wraps", "recipientWraps"].includes(name)) return REQUIRED.includes(name);
    const wraps = objects(value);
    return wraps.length === recipients.length && wraps.every((wrap, at) => isCopy(wrap, recipients[at] ?? {}, scheme));
  });
}

/** The elements of an array of objects; none for any other value. */
function objects(value: unknown): Members[] {
  return Array.isArray(value) && value.every((one) => typeof one === "object" && one !== null) ? (value as Members[]) : [];
}

function isCopy(wrap: Members, recipient: Members, scheme: number): boolean {
  const originals: [string[], Json | undefined][] = [
    [["recipient_kid", "recipientKid"], recipient.recipient_kid],
    [["wrap_scheme", "wrapScheme"], scheme],
    [["x25519_enc_b64u", "x25519Enc"], recipient.x25519_enc_b64u ?? recipient.enc_b64u],
    [["ml_kem_ciphertext_b64u", "mlKemCiphertext"], recipient.mlkem_ct_b64u],
    [["wrap_nonce_b64u", "wrapNonce"], recipient.wrap_nonce_b64u],
    [["wrapped_key_b64u", "wrappedKey"], recipient.ct_b64u],
  ];
  return Object.entries(wrap).every(([name, value]) =>
    originals.some(([names, original]) => names.includes(name) && value === (original ?? null)),
  );
}
