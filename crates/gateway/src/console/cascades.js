// Cascades of failures: the message that failed first, and the failures that followed from it, as a graph and as a
// table.

import { address, ask } from "./api.js";
import { el, elsewhere, link, select } from "./dom.js";
import { graph } from "./graph.js";
import { some } from "./home.js";
import { hopTable, ofAgents } from "./hosted.js";
import { search } from "./line.js";

const SPANS = [["300", "5 minutes"], ["3600", "hour"], ["86400", "day"]];
/** Failures that are drawn; the table has more. */
const DRAWN_MAX = 60;

export function cascades({ parameters, signal }) {
  return ofAgents("Cascades of failures", async () => {
    const last = parameters.last ?? "3600";
    const { data } = await ask("agent-traces/cascades", { query: { last_secs: last }, signal });
    return {
      title: "Cascades of failures",
      content: [
        el("h1", {}, "Cascades of failures"),
        search("cascades", [select("In the last", "last", SPANS, last)]),
        data.length === 0 && el("p", { class: "empty" }, "No message failed."),
        data.map(cascade),
        el("p", {}, link("All agents", "agents"), " · ", link("Messages that were given up", "undelivered")),
        elsewhere('bowline message analyze --pattern "timeout|error" --last 1h',
          address("agent-traces/cascades", { last_secs: last })),
      ],
    };
  });
}

function cascade({ root, failures, count: others, agents }) {
  const further = `It led to ${some(others, "further failure", "further failures")}, at ${agents.join(", ")}.`;
  return el("section", { class: "card" },
    el("h2", {}, `${root.receiver}: ${root.problem ?? root.outcome}`),
    el("p", {}, others === 0 ? "It led to no other failure." : further),
    failures.length > 0 && drawn([root, ...failures].slice(0, DRAWN_MAX)),
    hopTable(`Failures from ${root.receiver} on`, [root, ...failures]));
}

/** Each failed message once, below the failure that caused it. One whose cause did not fail hangs below the first. */
function drawn(hops) {
  const [root] = hops;
  const messages = new Map(hops.map((hop) => [hop.message_id, hop]));
  const failed = [...messages.values()];
  const box = (hop) => ({ id: hop.message_id, text: `${hop.receiver}: ${hop.reason ?? hop.outcome}`, kind: "failed" });
  const way = (hop) => ({ from: messages.has(hop.cause) ? hop.cause : root.message_id, to: hop.message_id, text: hop.performative });
  const boxes = failed.map(box);
  const ways = failed.filter((hop) => hop.message_id !== root.message_id).map(way);
  return graph({ label: `Failures that came of one at ${root.receiver}`, boxes, ways });
}
