// The browser's WebAuthn calls, with the node's encoding: every binary value is base64url without padding.

/** Ed25519 is -8, ECDSA with P-256 is -7, and RSA with SHA-256 is -257. */
const ALGORITHMS = [-7, -8, -257];

export interface Assertion {
  credentialId: string;
  authenticatorData: string;
  clientDataJson: string;
  signature: string;
}

export interface NewCredential {
  credentialId: string;
  algorithm: number;
  /** SubjectPublicKeyInfo in DER. */
  publicKey: string;
}

/** False over plain HTTP, except on localhost. */
export function supportsPasskeys(): boolean {
  return typeof PublicKeyCredential === "function";
}

export function encode(bytes: ArrayBuffer): string {
  return btoa(String.fromCharCode(...new Uint8Array(bytes)))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");
}

export function decode(text: string): Uint8Array<ArrayBuffer> {
  return Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), (character) => character.charCodeAt(0));
}

/**
 * Creates a discoverable credential. An authenticator that holds one of `excludedIds` declines, because it would overwrite
 * that passkey.
 */
export async function createCredential(
  rpId: string,
  user: { handle: string; login: string; name: string },
  excludedIds: string[],
): Promise<NewCredential> {
  const credential = await prompt(rpId, () =>
    navigator.credentials.create({
      publicKey: {
        rp: { id: rpId, name: "Bowline" },
        user: { id: decode(user.handle), name: user.login, displayName: user.name },
        // The node checks a separate assertion instead of the attestation, so this challenge is not verified.
        challenge: crypto.getRandomValues(new Uint8Array(32)),
        pubKeyCredParams: ALGORITHMS.map((alg) => ({ type: "public-key", alg })),
        authenticatorSelection: { residentKey: "required", requireResidentKey: true, userVerification: "required" },
        excludeCredentials: descriptors(excludedIds),
        attestation: "none",
      },
    }),
  );
  const response = credential.response as AuthenticatorAttestationResponse;
  const publicKey = response.getPublicKey();
  if (publicKey === null) throw new Error("This browser cannot read the new passkey's public key. Use another browser.");
  return { credentialId: encode(credential.rawId), algorithm: response.getPublicKeyAlgorithm(), publicKey: encode(publicKey) };
}

/** Signs a challenge with one of `credentialIds`, or with any passkey for the site if there are none. */
export async function signChallenge(
  { rpId, challenge, credentialIds = [] }: { rpId: string; challenge: string; credentialIds?: string[] },
  signal?: AbortSignal,
): Promise<{ assertion: Assertion; userHandle: string }> {
  const credential = await prompt(rpId, () =>
    navigator.credentials.get({
      signal,
      publicKey: {
        rpId,
        challenge: decode(challenge),
        allowCredentials: descriptors(credentialIds),
        userVerification: "required",
      },
    }),
  );
  const response = credential.response as AuthenticatorAssertionResponse;
  return {
    assertion: {
      credentialId: encode(credential.rawId),
      authenticatorData: encode(response.authenticatorData),
      clientDataJson: encode(response.clientDataJSON),
      signature: encode(response.signature),
    },
    userHandle: response.userHandle ? encode(response.userHandle) : "",
  };
}

function descriptors(ids: string[]): PublicKeyCredentialDescriptor[] {
  return ids.map((id) => ({ type: "public-key", id: decode(id) }));
}

/** Runs a WebAuthn call, and replaces the browser's errors with messages that say what to do. */
async function prompt(rpId: string, call: () => Promise<Credential | null>): Promise<PublicKeyCredential> {
  if (!supportsPasskeys()) throw new Error("Passkeys need HTTPS and a browser that supports them.");
  if (location.hostname !== rpId) throw new Error(`Passkeys work only when you open the console at ${rpId}.`);
  const messages: Record<string, string> = {
    NotAllowedError:
      "The passkey prompt was cancelled or timed out, or this device has no matching passkey. Nothing was changed.",
    InvalidStateError: "This device already holds one of your passkeys. Choose another device or a security key.",
    SecurityError: `The browser does not allow passkeys for ${rpId}. They need a domain name and a trusted certificate.`,
  };
  try {
    return (await call()) as PublicKeyCredential;
  } catch (error) {
    const message = error instanceof DOMException ? messages[error.name] : undefined;
    throw message === undefined ? error : new Error(message);
  }
}
