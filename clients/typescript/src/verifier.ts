// Runs the verifier's WebAssembly module, which has the same rules as `bowline verify`. This file decides nothing.

/** A file's content, whole or in chunks. */
export type Content = string | Uint8Array | AsyncIterable<Uint8Array> | Iterable<Uint8Array>;

/** A stream's state root after one of its commitments. */
export interface Checkpoint {
  readonly tenant_id: string;
  readonly store_id: string;
  readonly sequence_end: number;
  readonly state_root: string;
}

/** What you trust and require. Keys and roots are in hex. An unknown member is an error. */
export interface Policy {
  readonly sequencer_keys?: readonly string[];
  /** Distrusts the successors that an export proves for those keys. */
  readonly no_successions?: boolean;
  /** Untrusted keys for a single receipt, used only if no key is pinned. */
  readonly unpinned_keys?: readonly string[];
  readonly roots?: readonly string[];
  /** Pinned authors. Every event of such an author must be signed with one of the keys listed for them. */
  readonly agent_keys?: readonly { agent_id: string; key_id: number; public_key: string }[];
  /** The fingerprints of pinned passkeys. One of them must have signed each decision. */
  readonly passkeys?: readonly string[];
  /** Passkeys that are pinned for a person, by name or ID. The person can decide with no other, and nobody else with these. */
  readonly passkey_owners?: readonly { name: string; fingerprint: string }[];
  /** Requires every call to be proven: its rule, its request and any approval that the rule needs. */
  readonly proven_calls?: boolean;
  /** The text of a witness policy. Every file must then carry a checkpoint that meets it. */
  readonly witness_policy?: string;
  /** The organization that the files must belong to. */
  readonly tenant_id?: string;
  /** Rejects files that no pinned key covers, and files with warnings. */
  readonly strict?: boolean;
  readonly kind?: "export" | "bundle" | "approval" | "state_proof";
  readonly checkpoints?: readonly Checkpoint[];
  /** Lists all of an export's commitments, agent keys and erasures in `details`. */
  readonly list_all?: boolean;
}

/** What files prove. Only the verdict `verified` means that a pinned key or root covers them. */
export interface Report {
  readonly verdict: "verified" | "unpinned" | "invalid" | "inconclusive";
  readonly error: {
    readonly code: string;
    readonly message: string;
    readonly file: string | null;
    readonly line: number | null;
    readonly sequence_number: number | null;
    readonly kind: string | null;
  } | null;
  readonly tenant_id: string | null;
  /** The status of an approval proof's request, such as `APPROVED`. A rejected request has a valid proof too. */
  readonly status: string | null;
  readonly findings: readonly { text: string; detail: string; path: string[] }[];
  readonly keys: readonly { key: string; holder: string }[];
  /** What each pin of the policy proved. One that is not `matched` proved nothing. */
  readonly pins: readonly { kind: string; value: string; matched: boolean; text: string }[];
  readonly warnings: readonly string[];
  readonly unproven: readonly string[];
  readonly checkpoints: readonly Checkpoint[];
  /** For a single file, the members of `bowline verify --output json`. */
  readonly details: Readonly<Record<string, unknown>> | null;
}

interface Exports {
  readonly memory: WebAssembly.Memory;
  bowline_buffer(length: number): number;
  bowline_start(): void;
  bowline_open(): void;
  bowline_push(): number;
  bowline_finish(): number;
}

const CHUNK_BYTES = 1 << 20;
const utf8 = (text: string): Uint8Array => new TextEncoder().encode(text);

/** Verifies files, given as pairs of name and content, in a new instance of the compiled module. */
export async function runVerifier(module: object, files: Iterable<readonly [string, Content]>, policy: Policy): Promise<Report> {
  const wasm = (await WebAssembly.instantiate(module as WebAssembly.Module)).exports as unknown as Exports;
  const buffer = (length: number): Uint8Array => {
    // Resizing can grow the memory, which detaches its previous buffer.
    const address = wasm.bowline_buffer(length) >>> 0;
    return new Uint8Array(wasm.memory.buffer, address, length);
  };
  const pass = (bytes: Uint8Array): void => buffer(bytes.length).set(bytes);
  // JSON would drop a requirement that is undefined by mistake; the module rejects null, except for the organization.
  if ("tenant_id" in policy && !policy.tenant_id) throw new TypeError("tenant_id must be an organization's ID");
  pass(utf8(JSON.stringify(policy, (_, value: unknown) => value ?? null)));
  wasm.bowline_start();
  for (const [name, content] of files) {
    pass(utf8(name));
    wasm.bowline_open();
    for await (const chunk of chunksOf(content)) {
      pass(chunk);
      if (wasm.bowline_push() === 0) break;
    }
  }
  return JSON.parse(new TextDecoder().decode(buffer(wasm.bowline_finish()))) as Report;
}

async function* chunksOf(content: Content): AsyncGenerator<Uint8Array> {
  for await (const part of typeof content === "string" || ArrayBuffer.isView(content) ? [content] : content) {
    const bytes = typeof part === "string" ? utf8(part) : (part as Uint8Array);
    for (let start = 0; start < bytes.length; start += CHUNK_BYTES) yield bytes.subarray(start, start + CHUNK_BYTES);
  }
}
