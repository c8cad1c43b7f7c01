// All pages by their names in the address, the sections that they belong to, and who may open them.

import { person, session } from "../api/client";
import { action, actions } from "../pages/actions/actions";
import { call } from "../pages/actions/call";
import { agent } from "../pages/agents/agent";
import { agents } from "../pages/agents/agents";
import { cluster } from "../pages/agents/cluster";
import { cascades, conversation, conversations, message } from "../pages/agents/conversations";
import { deployments } from "../pages/agents/deployments";
import { task, tasks } from "../pages/agents/tasks";
import { undelivered } from "../pages/agents/undelivered";
import { approval } from "../pages/approvals/approval";
import { approvals } from "../pages/approvals/approvals";
import { mailbox } from "../pages/approvals/mailbox";
import { people, profile } from "../pages/approvals/people";
import { trail } from "../pages/approvals/trail";
import { workflow, workflows } from "../pages/approvals/workflows";
import { casper, transactions } from "../pages/chains/casper";
import { account, contract, ledgerTransaction } from "../pages/chains/contracts";
import { block, chains, transaction } from "../pages/chains/evm";
import { ledger, ledgerBlock } from "../pages/chains/ledger";
import { check } from "../pages/check";
import { find } from "../pages/find";
import { home } from "../pages/home";
import { anchor, commitments } from "../pages/line/commitments";
import { consumers } from "../pages/line/consumers";
import { event } from "../pages/line/event";
import { events } from "../pages/line/events";
import { letter, letters } from "../pages/line/letters";
import { keys, schema, schemas } from "../pages/line/registry";
import { source, sources } from "../pages/line/sources";
import { streams } from "../pages/line/streams";
import { accept, asPerson } from "../pages/signIn";
import { stories } from "../pages/stories/stories";
import { story } from "../pages/stories/story";
import { backups } from "../pages/system/backups";
import { audit, configuration, settings } from "../pages/system/settings";
import { deliveries, delivery } from "../pages/triggers/deliveries";
import { editor } from "../pages/triggers/editor";
import { endpoint, endpoints } from "../pages/triggers/endpoints";
import { trigger, triggers } from "../pages/triggers/triggers";
import type { Page } from "./page";

/** An entry of the menu leads to the first of its pages. `key` is its key behind `g`. */
export interface Entry {
  text: string;
  key?: string;
  pages: Record<string, Page>;
}

export const SECTIONS: { text: string; entries: Entry[] }[] = [
  { text: "Home", entries: [{ text: "Home", key: "h", pages: { home, find } }] },
  { text: "Stories", entries: [{ text: "Stories", key: "r", pages: { stories, story } }] },
  { text: "Actions", entries: [{ text: "Actions", key: "x", pages: { actions, action, call } }] },
  {
    text: "Events",
    entries: [
      { text: "Streams", key: "l", pages: { streams, events, event, commitments, anchor } },
      { text: "Dead letters", key: "d", pages: { letters, letter } },
      { text: "Consumers", key: "o", pages: { consumers } },
      { text: "Inbound sources", key: "i", pages: { sources, source } },
      { text: "Keys", key: "k", pages: { keys } },
      { text: "Schemas", key: "s", pages: { schemas, schema } },
    ],
  },
  {
    text: "Triggers",
    entries: [
      { text: "Triggers", key: "t", pages: { triggers, trigger, editor } },
      { text: "Deliveries", key: "v", pages: { deliveries, delivery } },
      { text: "Endpoints", key: "p", pages: { endpoints, endpoint } },
    ],
  },
  {
    text: "Chains",
    entries: [
      { text: "EVM chains", key: "n", pages: { chains, block, transaction } },
      { text: "Casper", pages: { casper, transactions } },
      {
        text: "Contracts",
        key: "b",
        pages: { ledger, "ledger-block": ledgerBlock, "ledger-transaction": ledgerTransaction, contract, account },
      },
    ],
  },
  {
    text: "Agents",
    entries: [
      { text: "Agents", key: "m", pages: { agents, agent } },
      { text: "Conversations", pages: { conversations, conversation, message } },
      { text: "Tasks", pages: { tasks, task } },
      { text: "Cascades", pages: { cascades } },
      { text: "Undelivered", pages: { undelivered } },
      { text: "Deployments", pages: { deployments } },
      { text: "Cluster", pages: { cluster } },
    ],
  },
  {
    text: "Approvals",
    entries: [
      { text: "Approvals", key: "a", pages: { approvals, approval, person: asPerson, accept } },
      { text: "Workflows", pages: { workflows, workflow } },
      { text: "People", pages: { people, profile } },
      { text: "Audit trail", pages: { trail } },
      { text: "Notifications", pages: { mailbox } },
    ],
  },
  {
    text: "System",
    entries: [
      { text: "Settings", key: "e", pages: { settings } },
      { text: "Audit log", pages: { audit } },
      { text: "Backups", pages: { backups } },
      { text: "Configuration", pages: { configuration } },
    ],
  },
  { text: "Verify files", entries: [{ text: "Verify files", key: "c", pages: { check } }] },
];

export const ENTRIES = SECTIONS.flatMap(({ entries }) => entries);
const PAGES = new Map(ENTRIES.flatMap(({ pages }) => Object.entries(pages)));

/** Pages that ask the node for nothing that it keeps. */
const OPEN_TO_ALL = ["check", "accept", "person"];

export function pageNamed(name: string): Page | undefined {
  return PAGES.get(name);
}

export function targetOf(entry: Entry | undefined): string {
  return Object.keys(entry?.pages ?? {})[0] ?? "home";
}

/** Whether a person of an organization may open a page without an API key. */
export function isOfPeople(name: string): boolean {
  return ["approvals", "approval", "trail", "mailbox", "people", "profile", "workflows", "workflow"].includes(name);
}

export function mayOpen(name: string): boolean {
  return session.isOpen || OPEN_TO_ALL.includes(name) || (person.isOpen && isOfPeople(name));
}
