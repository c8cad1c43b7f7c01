// What an agent's state and figures mean, and which agent is slow.

import type { Schema } from "../../api/types";
import { count, millis } from "../../ui/format";
import { State } from "../../ui/values";

/** The average time of a message above which `bowline doctor` calls an agent slow, too; the doctor waits for 10 calls. */
export const SLOW_MS = 100;

export const STATES: Record<Schema["AgentState"], string> = {
  running: "It is in memory, and handles its messages.",
  loaded: "It is ready and not in memory; the next message starts it.",
  draining: "It handles the messages that wait, refuses new ones, and then stops.",
  suspended: "It handles nothing. Messages wait in its mailbox until it is resumed.",
  stopped: "It refuses messages until it is resumed.",
  failed: "It crashed too often, and refuses messages until it is restarted or resumed.",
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
