// One approval: its data, documents and every step, the decisions that are open to who looks, and its proof, which is checked in this
// browser.

import { address, ask, askBytes } from "./api.js";
import { everyone, ofApprovals, pathOf, step } from "./approvals.js";
import { checkHere, keysOfNode } from "./check.js";
import { action, el, elsewhere, facts, fill, id, json, link, reload, save, select, state, table, time, values } from "./dom.js";
import { checkFiles } from "./evidence.js";
import { count } from "./home.js";
import { hasWallet, signedByWallet, toSign } from "./wallet.js";

export function approval(page) {
  const { parameters, signal } = page;
  return ofApprovals("approval", "Approval", page, async (who) => {
    const path = `workflow-instances/${encodeURIComponent(parameters.id)}`;
    const [{ data: found }, { data: trail }] = await Promise.all([who.api(path), who.api(`audit/instance/${encodeURIComponent(parameters.id)}`)]);
    const steps = trail.map((line) =>
      el("li", { class: "done" }, el("strong", {}, line.onBehalfOf ? `${line.actor} for ${line.onBehalfOf}` : line.actor), " ", line.told,
        el("p", { class: "detail" }, time(line.at), ` event ${line.number}, identified by ${line.method.replace("_", " ")} `, id(line.signingHash, 12))));
    return {
      title: found.title,
      content: [
        el("h1", {}, found.title, " ", state(found.currentState?.name ?? found.status)),
        facts([
          ["Workflow", `${found.workflowName} version ${found.workflowVersion}`], ["Asked by", found.requester.name],
          ["Votes so far", found.votes.map((vote) => vote.by).join(", ")], ["Asked to look", [...found.assignees.map((one) => one.name), ...found.assignedRoles].join(", ")],
          ["Due", found.dueAt && [time(found.dueAt), found.isLate && [" ", state("late")]]], ["Approval", id(found.id)],
        ]),
        el("h2", {}, "Decide"),
        decisions(who, path, found),
        el("h2", {}, "Data"),
        json(found.data, "data"),
        el("h2", {}, "Documents"),
        documents(who, path, found, signal),
        el("h2", {}, "What happened"),
        el("ol", { class: "steps" }, steps),
        el("h2", {}, "Proof"),
        proof(who, found, signal),
        el("p", {}, link("All approvals", "approvals", { tenant_id: parameters.tenant_id })),
        elsewhere(`bowline approvals instances ${found.id}`, address(pathOf(path))),
      ],
    };
  });
}

/** The steps that are open to who looks; the node says which. */
function decisions(who, path, found) {
  const form = el("form", { onsubmit: (submitted) => submitted.preventDefault() },
    el("label", { class: "known" }, el("span", {}, "Comment"), el("textarea", { name: "comment", rows: 2, maxlength: 4_000 })));
  const take = ({ toState, name, stateName, quorum }, walletSignature) => {
    const others = quorum > 1 ? ` ${quorum} people must take this step.` : "";
    return step(`${name}: ${found.title}?`, `It leads to ${stateName}. It is signed in your name and stays on record.${others}`, name, () =>
      who.api(`${path}/transition`, { method: "POST", body: { toState, comment: values(form).comment, walletSignature } }));
  };
  const decide = (way) => action(`${way.name}…`, () => (way.needsWallet ? byWallet(who, path, { toState: way.toState, ...values(form) }, (signature) => take(way, signature)) : take(way)));
  const withdraw = () => step("Take your decision back?", "The step stays on record, and no longer counts.", "Take it back", () => who.api(`${path}/withdraw`, { method: "POST" }));
  const say = async () => {
    const { comment: text } = values(form);
    if (text === undefined) return "Write something first.";
    await who.api(`${path}/comments`, { method: "POST", body: { text } });
    reload();
    return undefined;
  };
  const again = async () => {
    await who.api(`${path}/resubmit`, { method: "POST", body: {} });
    reload();
    return undefined;
  };
  const ways = found.availableTransitions;
  const isOwn = found.requester.id === who.me?.id;
  return [
    ways.length === 0 && el("p", { class: "empty" }, who.me ? "No decision is open to you now." : "No decision is open to an API key now."),
    form,
    el("p", { class: "actions" }, ways.map(decide), action("Only comment", say),
      who.me && found.votes.some((vote) => vote.by === who.me.name) && action("Take your decision back…", withdraw), found.status === "REJECTED" && isOwn && action("Take it up again", again)),
    asking(who, path),
  ];
}

/** Has the person's wallet sign the step: the one in this browser, or another one by a text to copy. */
async function byWallet(who, path, body, take) {
  const { data } = await who.api(`${path}/transition/text`, { method: "POST", body });
  if (hasWallet()) return take(await signedByWallet(data.text, data.publicKey));
  const parts = el("div", {}, toSign(data.text, data.publicKey));
  const confirm = () => {
    const given = parts.querySelector("[name=signature]").value.trim();
    return given === "" ? "The signature is missing." : take(given);
  };
  return [el("p", {}, "This step needs your wallet."), parts, action("Decide with it", confirm)];
}

/** Asks one more person to look at it. */
function asking(who, path) {
  const area = el("div");
  const show = async () => {
    const people = await everyone(who);
    const form = el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() }, select("Person", "userId", people.map((one) => [one.id, one.name])));
    const ask = async () => {
      await who.api(`${path}/assign-approver`, { method: "POST", body: { userId: values(form).userId } });
      reload();
      return undefined;
    };
    area.replaceChildren(form, action("Ask", ask));
  };
  const opened = ({ target }) => target.open && area.childElementCount === 0 && show().catch((error) => area.replaceChildren(error.message));
  return el("details", { ontoggle: opened }, el("summary", {}, "Ask a person to look at it"), area);
}

function documents(who, path, found, signal) {
  const rows = Object.entries(found.documents).map(([name, one]) => [
    name, `${count(one.bytes)} bytes`, id(one.sha256, 16),
    action("Save", async () => save(await askBytes(pathOf(`${path}/documents/${one.sha256}`), { headers: who.headers, signal }), name)),
  ]);
  const input = el("input", { type: "file", onchange: async () => {
    const [file] = input.files;
    if (file === undefined) return;
    try {
      await ask(pathOf(`${path}/documents`), { method: "POST", query: { name: file.name }, headers: who.headers, body: file, signal });
      reload();
    } catch (error) {
      fill(outcome, error.message);
    }
  } });
  const outcome = el("p", { role: "status" });
  const isOpen = !["APPROVED", "REJECTED", "CANCELLED"].includes(found.status);
  return [
    table("Documents", ["Name", "Size", "SHA-256", ""], rows, "It has none."),
    isOpen && el("label", { class: "known" }, el("span", {}, "Add a document, or replace the one of its name; votes on the present ones are void then"), input),
    outcome,
  ];
}

/** The proof of every step, checked here, or saved for a person who does not trust the node. */
function proof(who, found, signal) {
  const take = async () => {
    // The first request commits events that no commitment covers yet.
    await who.api(`compliance-proofs/instance/${found.id}`, { method: "POST" });
    const proven = await askBytes(pathOf(`compliance-proofs/export/${found.id}`), { headers: who.headers, signal });
    return new File([proven], `approval-${found.id}.json`);
  };
  const { button, outcome } = checkHere(async (show) => {
    const trusted = { keys: [], roots: [], nodeKeys: await keysOfNode(signal) };
    return checkFiles([await take()], trusted, show);
  });
  return [
    el("p", { class: "actions" }, button, action("Save it", async () => {
      const file = await take();
      return save(file, file.name);
    }), link("Check a saved one with keys that you know", "check")),
    outcome,
  ];
}
