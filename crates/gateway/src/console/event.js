// One event: its life as a timeline, its envelope, payload and receipt, and a check of all of it in this browser.

import { address, ask, askBytes } from "./api.js";
import { action, copyable, el, elsewhere, facts, id, json, link, state, table, time } from "./dom.js";
import { checkEvent } from "./evidence.js";
import { parse } from "./json.js";
import { stepList } from "./check.js";
import { keyName } from "./proofs.js";
import { unhex } from "./bytes.js";

const SHOWN_APART = ["payload", "payload_encrypted", "receipt"];

export async function event({ parameters, signal }) {
  const { id: wanted, tenant_id, store_id } = parameters;
  const life = await ask(`ves/events/${encodeURIComponent(wanted)}/explain`, { query: { tenant_id, store_id }, signal });
  const stream = { tenant_id: life.tenant_id, store_id: life.store_id };
  const path = `ves/events/${life.event_id}`;
  const heading = el("h1", {}, life.sequence_number === null ? "An event that was refused" : `Event ${life.sequence_number}`);
  const timeline = el("section", { "aria-labelledby": "life" }, el("h2", { id: "life" }, "Its life"), el("ol", { class: "steps" }, life.chapters.map(chapter)));
  const told = elsewhere(`bowline explain ${life.event_id} --tenant ${stream.tenant_id} --store ${stream.store_id}`, address(path, stream));
  if (life.state === "refused") {
    const why = life.chapters[0]?.details.reason;
    return { title: "Event", content: [heading, timeline, el("p", {}, link("Its dead letter", "letters", { ...stream, reason: why })), told] };
  }
  const text = await (await askBytes(path, { query: stream, signal })).text();
  const stored = JSON.parse(text);
  const envelope = Object.fromEntries(Object.entries(stored).filter(([name]) => !SHOWN_APART.includes(name)));
  return {
    title: `Event ${life.sequence_number}`,
    content: [
      heading,
      facts([
        ["Type", stored.event_type],
        ["Entity", `${stored.entity_type} ${stored.entity_id}`],
        ["Sequenced", time(stored.sequenced_at)],
        ["Created, as its agent says", time(stored.created_at)],
        ["Event", id(stored.event_id)],
        ["Agent", [id(stored.source_agent_id), ` key ${stored.agent_key_id}`]],
        ["Tenant", id(stored.tenant_id)],
        ["Store", id(stored.store_id)],
      ]),
      el("p", {},
        link("Beside it on the line", "events", { ...stream, before: stored.sequence_number + 10 }), " · ",
        link("Its entity", "events", { ...stream, entity_type: stored.entity_type, entity_id: stored.entity_id }), " · ",
        link("Its deliveries", "deliveries", { event_id: stored.event_id }), " · ",
        link("Would a trigger fire on it?", "triggers", { event_id: stored.event_id })),
      timeline,
      el("h2", {}, "Payload"),
      payload(stored),
      el("h2", {}, "Check it in this browser"),
      check(text, stream, life, signal),
      el("details", {}, el("summary", {}, "Envelope"), json(envelope, "envelope")),
      el("details", {}, el("summary", {}, "Receipt"), json(stored.receipt, "receipt")),
      told,
    ],
  };
}

/** A step of an event's life, with its figures to open. */
export function chapter({ name, status, at, told, details }) {
  const figures = Object.entries(details ?? {});
  const shown = (value) => (value !== null && typeof value === "object" ? JSON.stringify(value) : String(value));
  return el(
    "li",
    { class: status },
    el("strong", {}, name), " ", state(status), " ", at && time(at),
    el("p", {}, told),
    figures.length > 0 && el("details", {}, el("summary", {}, "Figures"), table(name, ["Name", "Value"], figures.map(([key, value]) => [key, shown(value)]))),
  );
}

function payload(stored) {
  if (stored.payload_removed) return el("p", { class: "empty" }, "The line has removed it; the chain still has its content.");
  if (stored.payload_encrypted) return [el("p", {}, "It is encrypted; only its recipients can read it."), json(stored.payload_encrypted, "payload")];
  return json(stored.payload, "payload");
}

function check(text, stream, life, signal) {
  const steps = el("div");
  const isCommitted = life.chapters.some(({ name, status }) => name === "committed" && status === "done");
  const run = async () => {
    // Numbers and names are read strictly, since the signature is over their values.
    const stored = parse(text);
    const { keys } = await ask("sequencer/keys", { signal });
    const key = await ask(`agents/${stored.source_agent_id}/keys/${stored.agent_key_id}`, { query: { tenant_id: stream.tenant_id }, signal })
      .catch(() => undefined);
    const proof = isCommitted ? await ask(`ves/proofs/${stored.sequence_number}`, { query: stream, signal }) : undefined;
    const commitment = proof && (await ask(`ves/commitments/${proof.batch_id}`, { signal }));
    const nodeKeys = new Map(keys.map((one) => [keyName(one.sequencer_id, one.key_version), unhex(one.public_key, 32)]));
    const trusted = { keys: [], roots: [], nodeKeys, agentKey: key?.public_key };
    await checkEvent({ event: stored, proof, commitment }, trusted, (list) => stepList(steps, list));
  };
  const command = "bowline verify receipt receipt.json --event event.json --sequencer-key HEX";
  return [action("Check", run), steps, el("details", {}, el("summary", {}, "Without this page"), copyable(command))];
}
