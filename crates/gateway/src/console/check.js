// Check it yourself: files are read and verified in this browser, and sent nowhere. A stream can be exported and checked in one go.

import { address, ask, askBytes, session } from "./api.js";
import { missingCrypto, unhex } from "./bytes.js";
import { action, el, elsewhere, fill, id, problem, save, state } from "./dom.js";
import { dropZone } from "./drop.js";
import { checkFiles } from "./evidence.js";
import { keyName } from "./proofs.js";

const SAID = { done: "done", wrong: "wrong", open: "not proven", unable: "not checked", running: "checking" };

/** Shows the steps of a check in an element. */
export function stepList(element, steps) {
  const item = ({ told, status, detail }) =>
    el("li", { class: status }, state(SAID[status]), " ", told, detail && el("p", { class: "detail" }, detail));
  return fill(element, el("ol", { class: "steps" }, steps.map(item)));
}

export async function check({ parameters, signal }) {
  const stream = { tenant_id: parameters.tenant_id, store_id: parameters.store_id };
  const keys = known("Sequencers' public keys that you know", "keys", "64 hex digits each. Without them a file vouches for itself.");
  const roots = known("Roots that you know", "roots",
    "Merkle roots from an anchor on a chain, or from a commitment that you kept; for a contract's storage, a block's state root.");
  const verdict = el("p", { class: "verdict", role: "status" });
  const steps = el("div");
  let run = 0;
  const start = async (files) => {
    run += 1;
    const own = run;
    fill(verdict, state("checking"));
    fill(steps);
    try {
      const trusted = { keys: hashes(keys), roots: hashes(roots), nodeKeys: await keysOfNode(signal) };
      const list = await checkFiles(files, trusted, (shown) => own === run && stepList(steps, shown));
      if (own === run) fill(verdict, judged(list, trusted.keys.length > 0));
    } catch (error) {
      fill(verdict, problem(error));
    }
  };
  const missing = missingCrypto();
  return {
    title: "Check it yourself",
    content: [
      el("h1", {}, "Check it yourself"),
      el("p", {}, "Drop an export, a proof of an approval or of a contract's storage, or an event with its receipt or its proof. ",
        "Your browser checks them; they go nowhere."),
      missing && el("p", { class: "problem" }, missing),
      dropZone("Drop files here, or choose them", start, { multiple: true }),
      stream.store_id && session.isOpen && exported(stream, start, signal),
      keys, roots, verdict, steps,
      el("p", { class: "quiet" }, "This page comes from the node. If you do not trust the node, check the same files with the command line on another machine."),
      elsewhere("bowline verify export FILE --sequencer-key HEX", stream.store_id && address("ves/export", stream)),
    ],
  };
}

/**
 * A check on another page: its button, and the place for its verdict and its steps. `run` returns the steps, and shows them
 * as they come; it returns none if there is nothing to check yet.
 */
export function checkHere(run) {
  const verdict = el("p", { class: "verdict", role: "status" });
  const steps = el("div");
  const check = async () => {
    fill(verdict, state("checking"));
    fill(steps);
    let list;
    try {
      list = await run((shown) => stepList(steps, shown));
    } finally {
      fill(verdict, list && judged(list, false));
    }
  };
  return { button: action("Check it in this browser", check), outcome: [verdict, steps] };
}

/** The outcome in words. A file that was held against no known key may be forged as a whole. */
export function judged(steps, isHeldAgainstKey) {
  const verdict = (word, kind) => el("strong", { class: `state ${kind}` }, word);
  if (steps.some((step) => step.status === "wrong")) return verdict("It does not hold", "bad");
  if (steps.some((step) => step.status === "unable") || !steps.some((step) => step.status === "done")) {
    return verdict("It could not be checked", "other");
  }
  return isHeldAgainstKey ? verdict("It holds", "good") : verdict("It holds in itself; no key that you know was compared", "other");
}

function known(label, name, hint) {
  return el("label", { class: "known" }, el("span", {}, label), el("textarea", { name, rows: 2, spellcheck: "false", "aria-describedby": `${name}-hint` }),
    el("small", { id: `${name}-hint` }, hint));
}

/** The hashes or keys of a field, as bare hex in lower case. */
function hashes(label) {
  const words = label.querySelector("textarea").value.split(/[\s,]+/).filter((word) => word !== "");
  return words.map((word) => {
    unhex(word, 32);
    return word.toLowerCase().replace(/^0x/, "");
  });
}

/** The sequencers' keys as the node names them. */
export async function keysOfNode(signal) {
  // Files are checked also while the node does not answer; then only given keys count.
  const { keys } = await ask("sequencer/keys", { signal }).catch(() => ({ keys: [] }));
  return new Map(keys.map((one) => [keyName(one.sequencer_id, one.key_version), unhex(one.public_key, 32)]));
}

/** Takes an export of the stream from the node, to check it or to keep it. */
function exported(stream, start, signal) {
  const name = `${stream.store_id}.bowline.ndjson`;
  const take = async () => new File([await askBytes("ves/export", { query: stream, signal })], name);
  return el("p", {}, "Store ", id(stream.store_id), " ", action("Export it and check it here", async () => start([await take()])), " ",
    action("Save the export", async () => save(await take(), name)));
}
