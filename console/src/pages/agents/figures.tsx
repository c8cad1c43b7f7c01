// What an agent's state and figures mean, and which agent is slow.

import type { Schema } from "../../api/types";
import { count, millis } from "../../ui/format";
import { State } from "../../ui/values";

/** The average time of a message above which `bowline doctor` calls an agent slow, too; the doctor waits for 10 calls. */
export const SLOW_MS = 100;

export const STATES: Record<Schema["AgentState"], string> = {
  running: "In memory and processing messages.",
  loaded: "Idle. The next message starts an instance.",
  draining: "Finishing queued messages before stopping. New messages are rejected.",
  suspended: "Paused. Messages queue until the agent is resumed.",
  stopped: "Rejects messages until resumed.",
  failed: "Crashed repeatedly. Rejects messages until restarted or resumed.",
};

export function isSlow({ latency_ms }: Schema["Agent"]): boolean {
  return latency_ms.average > SLOW_MS;
}

/** The average time of a message, marked if the agent is slow. */
export function AverageTime({ of: agent }: { of: Schema["Agent"] }) {
  return (
    <>
      {millis(agent.latency_ms.average)} {isSlow(agent) && <State is="slow" />}
    </>
  );
}

/** The number of agents in each state, as `3 running, 1 loaded`. */
export function statesTold(byState: Record<string, number>): string {
  const present = Object.entries(byState).filter(([, number]) => number > 0);
  return present.map(([name, number]) => `${count(number)} ${name}`).join(", ");
}
