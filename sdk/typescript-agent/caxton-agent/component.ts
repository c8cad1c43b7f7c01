// The component's entry point: implements the WIT world `agent` with the default export of src/agent.ts.

import definition from "../src/agent";
import { type Agent, NotUnderstood } from "./index";

const agent: Agent = definition;

function guarded<T>(handler: () => T): T {
  try {
    const result = handler();
    if (result instanceof Promise) throw new TypeError("handlers cannot be async; results arrive as messages");
    return result;
  } catch (error) {
    if (error instanceof NotUnderstood) throw { tag: "not-understood", val: error.message };
    throw { tag: "failed", val: error instanceof Error ? `${error}\n${error.stack}` : String(error) };
  }
}

export function agentInit(): void {
  guarded(() => agent.start?.());
}

export function handleMessage(message: string): void {
  guarded(() => agent.handle(JSON.parse(message)));
}

export function handleTimer(id: bigint): void {
  guarded(() => agent.timer?.(id.toString()));
}

export function agentShutdown(): void {
  guarded(() => agent.stop?.());
}

export function exportState(): Uint8Array {
  return guarded(() => new TextEncoder().encode(JSON.stringify(agent.state ?? null)));
}

export function importState(state: Uint8Array): void {
  // The previous version may not have used a state.
  agent.state = guarded(() => JSON.parse(new TextDecoder().decode(state))) ?? agent.state;
}
