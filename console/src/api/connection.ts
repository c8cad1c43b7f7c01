// Whether the node answers. Every request reports its outcome, and a probe asks while there are no others.

import { pause, whileVisible } from "../live";
import { Store } from "../store";

/** Seconds between two probes of a node that answers, and of one that does not. */
const [CONNECTED_EVERY_SECS, LOST_EVERY_SECS] = [10, 2];
const PROBE_MS_MAX = 15_000;

/** The time since which the node does not answer. */
export const lostSince = new Store<string | undefined>(undefined);

/** The node's address: the page may stand below a path of a proxy. */
export function base(): URL {
  return new URL(".", location.href);
}

/** Notes the outcome of a request. A proxy's own answer has no request id, and says that the node is missing behind it. */
export function isOfNode(response: Response | undefined): response is Response {
  const isLost = response === undefined || ([502, 503, 504].includes(response.status) && !response.headers.has("x-request-id"));
  lostSince.set(isLost ? (lostSince.value ?? new Date().toISOString()) : undefined);
  return !isLost;
}

export function watchConnection(): void {
  whileVisible(new AbortController().signal, async (visible) => {
    for (let quietSecs = 0; !visible.aborted; quietSecs += LOST_EVERY_SECS) {
      if (lostSince.value !== undefined || quietSecs >= CONNECTED_EVERY_SECS) {
        quietSecs = 0;
        await probe();
      }
      await pause(LOST_EVERY_SECS * 1_000, visible);
    }
  });
}

/** It carries no token, so it keeps no session alive. */
async function probe(): Promise<void> {
  try {
    const response = await fetch(new URL("health", base()), { cache: "no-store", signal: AbortSignal.timeout(PROBE_MS_MAX) });
    await response.text();
    isOfNode(response);
  } catch {
    isOfNode(undefined);
  }
}
