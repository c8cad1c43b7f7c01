// Refusals of the node, each with its remedy. The command line gives the same remedies.

import { isObject } from "./json";

const REMEDIES: Record<string, string> = {
  AGENT_NOT_FOUND: "Reload the list. The agent was deleted or belongs to another organization.",
  AGENT_STATE_CONFLICT: "Reload the page. The agent's state changed, or a deployment is in progress.",
  ADMIN_IP_DENIED: "Connect from an address in the node's api.admin_ip_allowlist (ADMIN_IP_ALLOWLIST).",
  BACKTESTS_BUSY: "Retry after the stated delay.",
  COMMITMENT_CORRECTED: "Use the commitment that replaces it.",
  DEAD_LETTER_NOT_FOUND: "Reload the list. The dead letter was retried or deleted.",
  DELIVERY_NOT_ENDED: "Wait until the delivery has ended.",
  EVENT_NOT_FOUND: "Check the ID and the stream.",
  EXPORT_TOO_LARGE: "Narrow the filters, and export in parts.",
  IDEMPOTENCY_KEY_REUSED: "An earlier attempt already created this request. Open it from your drafts to change it.",
  NO_PASSKEY: "Add a passkey under My profile, then decide again.",
  NO_SENDER: "Ask an administrator to set up a notification channel on this page.",
  NOT_COMMITTED: "Commit the remaining events with `bowline commitments create`.",
  PASSKEYS_UNAVAILABLE: "Sign in another way, or ask an operator to enable passkeys.",
  PASSKEY_REQUIRED: "Review the request and decide again. Your browser then asks for your passkey.",
  SIGNATURE_REQUIRED: "Only you have your signing key: decide with `bowline approvals --signing-key FILE approve ID`.",
  SSO_INVALID_STATE: "Sign in again.",
  SSO_NOT_GRANTED: "Ask an administrator to add you to api.auth.sso.grants.",
  SSO_PROVIDER_UNAVAILABLE: "Try again later, or sign in with an API key.",
  SSO_REJECTED: "Sign in again. If the error persists, ask an administrator to check api.auth.sso.",
  SUBSYSTEM_DISABLED: "Enable this setting in the node's configuration and restart the node.",
  TRANSITION_NOT_ALLOWED: "Reload the page. Someone else may have acted first.",
  TRIGGER_NOT_FOUND: "Reload the list. The trigger was deleted or belongs to another organization.",
  VERSION_CONFLICT:
    "Nothing was recorded: someone acted on this request after you opened it. Review it as it is now, then try again.",
};

/** Headings in place of the codes that an employee meets in ordinary work. */
const HEADINGS: Record<string, string> = {
  NO_PASSKEY: "You need a passkey",
  PASSKEY_REQUIRED: "You need a passkey",
  TRANSITION_NOT_ALLOWED: "This step is not available",
  VERSION_CONFLICT: "Someone else made a change first",
};

/** People have no API key, so the general remedies for these statuses would mislead them. */
const APPROVALS_REMEDIES: Record<number, string> = {
  401: "Check your credentials and sign in again. An administrator of your organization can send you a new invitation.",
  403: "Ask an administrator of your organization for access.",
};

function remedyOf(status: number, code: string): string {
  const known = REMEDIES[code];
  if (known !== undefined) return known;
  if (status === 0) return "Check that the node is running and reachable. The page retries automatically.";
  if (status === 401) return "Sign in again. The admin key is in the file admin.key in the node's data directory.";
  if (status === 403) return "Sign in with a key that has the required permission for this tenant and store.";
  if (status === 404) return "Check the IDs. The node may also have been built without this subsystem.";
  if (status === 429 || status === 503) return "Try again in a few seconds. Home shows the node's health.";
  if (status >= 500) return "Search the node's log for the request ID, then try again.";
  return "Correct the input and try again.";
}

/** The node refused a request, or did not answer; then the status is 0. */
export class ApiError extends Error {
  readonly status: number;
  readonly code: string;
  readonly requestId: string;
  readonly remedy: string;
  readonly details: unknown;

  constructor(
    message: string,
    { status = 0, code = "", requestId = "", fix = undefined as unknown, details = undefined as unknown } = {},
  ) {
    super(message);
    this.status = status;
    this.code = code;
    this.details = details;
    this.requestId = requestId;
    this.remedy = typeof fix === "string" ? fix : remedyOf(status, code);
  }

  get heading(): string {
    return HEADINGS[this.code] ?? (this.code || String(this.status || "Error"));
  }
}

/** The error of an answer, in either of the node's two shapes, or in a proxy's. */
export function refusal(response: Response, text: string): ApiError {
  let told: Record<string, unknown> = { message: text.slice(0, 300) || response.statusText };
  try {
    const body = JSON.parse(text) as Record<string, unknown>;
    if (typeof body.error === "string") told = { code: body.code, message: body.error };
    else if (isObject(body.error)) told = body.error;
  } catch {
    // A proxy between this page and the node answered.
  }
  const code = String(told.code ?? "").toUpperCase();
  const isOfApprovals = response.url.includes("/approvals/api/") && REMEDIES[code] === undefined;
  return new ApiError(String(told.message), {
    status: response.status,
    code,
    requestId: response.headers.get("x-request-id") ?? "",
    details: told.details,
    fix:
      (isObject(told.details) ? told.details.fix : undefined) ??
      (isOfApprovals ? APPROVALS_REMEDIES[response.status] : undefined),
  });
}

export function hasStatus(error: unknown, ...statuses: number[]): error is ApiError {
  return error instanceof ApiError && statuses.includes(error.status);
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** The answer, or `undefined` if the node refuses with one of these statuses. */
export async function unless<T>(statuses: number[], answer: Promise<T>): Promise<T | undefined> {
  try {
    return await answer;
  } catch (error) {
    if (hasStatus(error, ...statuses)) return undefined;
    throw error;
  }
}
