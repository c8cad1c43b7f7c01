// The frame of the console: signing in, the way from an address to a page, and keys of the keyboard.
//
// A page is a function of its parameters that gives a title and its content. Its signal ends when another page is shown.

import { agent } from "./agent.js";
import { agents } from "./agents.js";
import { anchor } from "./anchors.js";
import { person, session } from "./api.js";
import { approval } from "./approval.js";
import { approvals } from "./approvals.js";
import { block, transaction, transactions } from "./blocks.js";
import { cascades } from "./cascades.js";
import { casper, chains } from "./chains.js";
import { check } from "./check.js";
import { consumers } from "./consumers.js";
import { accountPage, contract, ledgerTransaction } from "./contracts.js";
import { conversation, conversations, message } from "./conversations.js";
import { deliveries, delivery } from "./deliveries.js";
import { deployments } from "./deploy.js";
import { el, field, fill, place, problem, values, visible, zone } from "./dom.js";
import { editor } from "./editor.js";
import { endpoint, endpoints } from "./endpoints.js";
import { event } from "./event.js";
import { find } from "./find.js";
import { forgetRefusals, home } from "./home.js";
import { ledger, ledgerBlock } from "./ledger.js";
import { letter, letters } from "./letters.js";
import { commitments, events, streams } from "./line.js";
import { mailbox } from "./mailbox.js";
import { keys, schema, schemas } from "./registry.js";
import { settings } from "./settings.js";
import { accept, asPerson, asPersonPage, backFromProvider, withKey } from "./sign_in.js";
import { task, tasks } from "./tasks.js";
import { trail } from "./trail.js";
import { trigger, triggers } from "./triggers.js";
import { undelivered } from "./undelivered.js";
import { workflow, workflows } from "./workflows.js";

const PAGES = {
  home, streams, events, event, commitments, anchor, letters, letter, triggers, trigger, editor, endpoints, endpoint, deliveries,
  delivery, consumers, chains, casper, block, transaction, transactions, approvals, approval, trail, mailbox, keys, schemas, schema, settings, find, check, accept,
  agents, agent, conversations, conversation, message, tasks, task, cascades, undelivered, deployments, ledger, contract, workflows, workflow,
  "ledger-block": ledgerBlock, "ledger-transaction": ledgerTransaction, account: accountPage, person: asPersonPage,
};

/** The pages of the menu, each with its key behind `g` and the pages that belong to it. */
const MENU = [
  { name: "home", text: "Home", key: "h" },
  { name: "streams", text: "Line", key: "l", holds: ["events", "event", "commitments", "anchor"] },
  { name: "letters", text: "Dead letters", key: "d", holds: ["letter"] },
  { name: "triggers", text: "Triggers", key: "t", holds: ["trigger", "editor"] },
  { name: "endpoints", text: "Endpoints", key: "p", holds: ["endpoint"] },
  { name: "deliveries", text: "Deliveries", key: "v", holds: ["delivery"] },
  { name: "consumers", text: "Consumers", key: "o" },
  { name: "chains", text: "Chains", key: "n", holds: ["casper", "block", "transaction", "transactions"] },
  { name: "ledger", text: "Contracts", key: "b", holds: ["ledger-block", "ledger-transaction", "contract", "account"] },
  {
    name: "agents", text: "Agents", key: "m",
    holds: ["agent", "conversations", "conversation", "message", "tasks", "task", "cascades", "undelivered", "deployments"],
  },
  { name: "approvals", text: "Approvals", key: "a", holds: ["approval", "trail", "mailbox", "workflows", "workflow"] },
  { name: "keys", text: "Keys", key: "k" },
  { name: "schemas", text: "Schemas", key: "s", holds: ["schema"] },
  { name: "settings", text: "Settings", key: "e" },
  { name: "check", text: "Check it yourself", key: "c" },
];

/** What anyone may open: it asks the node for nothing that is kept. */
const OPEN_TO_ALL = ["check", "accept", "person"];
/** What a person of an organization may open without an API key. */
const OF_PEOPLE = ["approvals", "approval", "trail", "mailbox", "workflows", "workflow"];

function mayOpen(name) {
  return session.isOpen || OPEN_TO_ALL.includes(name) || (person.isOpen && OF_PEOPLE.includes(name));
}

const main = document.getElementById("main");
let page = new AbortController();
/** Where each entry of the tab's history was scrolled to, by its number. */
const scrolled = new Map();
let entry = history.state?.entry ?? 0;
let entries = Math.max(entry, history.length);

/** The page and its parameters, from the address behind `#/`. */
function wanted() {
  const [name, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  return { name: name === "" ? "home" : name, parameters: Object.fromEntries(new URLSearchParams(query)) };
}

async function show(isFirst = false) {
  page.abort();
  page = new AbortController();
  const { signal } = page;
  const { name, parameters } = wanted();
  const run = Object.hasOwn(PAGES, name) ? PAGES[name] : undefined;
  header(name);
  if (run === undefined) {
    fill(main, el("h1", {}, "There is no such page"), el("p", {}, el("a", { href: place("home") }, "Home")));
    return;
  }
  if (!mayOpen(name)) {
    signIn();
    return;
  }
  main.setAttribute("aria-busy", "true");
  try {
    const { title, content } = await run({ parameters, signal });
    if (signal.aborted) return;
    document.title = `${visible(title)} · Bowline`;
    fill(main, content);
  } catch (error) {
    if (signal.aborted) return;
    if (error.status === 401) {
      (person.isOpen && OF_PEOPLE.includes(name) ? person : session).forget();
      header(name);
      signIn(error);
      return;
    }
    const again = el("button", { type: "button", onclick: () => show() }, "Try again");
    fill(main, el("h1", {}, "This page can't be shown"), problem(error), el("p", {}, again));
  } finally {
    if (!signal.aborted) main.removeAttribute("aria-busy");
  }
  scrollTo(0, scrolled.get(entry) ?? 0);
  if (!isFirst) main.focus({ preventScroll: true });
}

function header(current) {
  const item = ({ name, text, holds = [] }) => {
    const isCurrent = name === current || holds.includes(current);
    return el("li", {}, el("a", { href: place(name), "aria-current": isCurrent && "page" }, text));
  };
  const isIn = session.isOpen;
  const menu = MENU.filter(({ name }) => mayOpen(name));
  const look = (submitted) => {
    submitted.preventDefault();
    const { text } = values(submitted.target);
    if (text !== undefined) location.hash = place("find", { text });
  };
  fill(
    document.getElementById("header"),
    el("a", { class: "brand", href: place("home") }, "Bowline"),
    el("nav", { "aria-label": "Pages of the console" }, el("ul", {}, menu.map(item))),
    isIn && el("form", { class: "find", role: "search", onsubmit: look }, field("Find", "text", "", { id: "find", type: "search", placeholder: "id, name or hash" })),
    (isIn || person.isOpen) && el("button", { type: "button", onclick: signOut }, "Sign out"),
  );
}

/** Ends both sessions on the node. Until it has answered they are open, and the page says so. */
async function signOut() {
  page.abort();
  try {
    await Promise.all([person.end(), session.end()]);
  } catch (error) {
    const again = el("button", { type: "button", onclick: signOut }, "Sign out");
    fill(main, el("h1", {}, "You are still signed in"), problem(error), el("p", {}, again));
    return;
  }
  forgetRefusals();
  await show();
}

/** Asks who is there, and goes on to the page that was wanted. */
function signIn(error) {
  document.title = "Sign in · Bowline";
  main.removeAttribute("aria-busy");
  const done = async () => {
    forgetRefusals();
    if (mayOpen(wanted().name)) await show();
    // A person may not open what only a key shows.
    else location.hash = place("approvals");
  };
  fill(
    main,
    el("h1", {}, "Sign in"),
    error && problem(error),
    withKey(done),
    el("details", { open: OF_PEOPLE.includes(wanted().name) }, el("summary", {}, "As a person of an organization, to decide about approvals"), asPerson(done, wanted().parameters)),
    el("p", {}, el("a", { href: place("check") }, "Check an export, a receipt or a proof without a key")),
  );
  document.getElementById("key").focus();
}

function help() {
  const keyOf = (key, text) => el("div", {}, el("dt", {}, el("kbd", {}, key)), el("dd", {}, text));
  const dialog = el("dialog", { "aria-labelledby": "keys-help" });
  fill(
    dialog,
    el("h2", { id: "keys-help" }, "Keys"),
    el("dl", {}, keyOf("/", "Find an id, a name or a hash"), MENU.map(({ key, text }) => keyOf(`g ${key}`, text)), keyOf("?", "This list")),
    el("button", { type: "button", autofocus: true, onclick: () => dialog.close() }, "Close"),
  );
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
}

let isGoing = false;

function pressed(event) {
  const isTyping = event.target.matches("input, textarea, select") || document.querySelector("dialog[open]") !== null;
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const target = isGoing && MENU.find(({ key }) => key === event.key);
  isGoing = event.key === "g";
  if (target && mayOpen(target.name)) location.hash = place(target.name);
  else if (event.key === "?") help();
  else if (event.key === "/" && document.getElementById("find") !== null) {
    event.preventDefault();
    document.getElementById("find").focus();
  }
}

history.scrollRestoration = "manual";
history.replaceState({ entry }, "");
addEventListener("hashchange", () => {
  scrolled.set(entry, scrollY);
  // An entry with a number was there before: the browser went back or forth to it.
  if (history.state?.entry === undefined) {
    entries += 1;
    entry = entries;
    scrolled.delete(entry);
    history.replaceState({ entry }, "");
  } else {
    ({ entry } = history.state);
  }
  show();
});
// Another tab has signed in or out. A page that may stay keeps what is written on it.
addEventListener("storage", () => {
  const isAsking = document.getElementById("key") !== null;
  if (isAsking === mayOpen(wanted().name)) show();
});
addEventListener("keydown", pressed);
document.getElementById("skip").addEventListener("click", () => main.focus());
fill(
  document.getElementById("footer"),
  `Times are local (${zone()}); a time's title has it in UTC. `,
  el("a", { href: "docs" }, "The API"), " · ", el("button", { type: "button", class: "plain", onclick: help }, "Keys"),
);
try {
  await backFromProvider();
  await show(true);
} catch (error) {
  header(wanted().name);
  signIn(error);
}
