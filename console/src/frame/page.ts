// What a page is: a function that loads its data, and a component that shows them.

import type { FunctionComponent } from "preact";
import { Store } from "../store";
import type { Parameters } from "./place";

/** One stay on a page. Its signal ends when another page is shown; as the options of a request it ends that, too. */
export interface Visit {
  parameters: Parameters;
  signal: AbortSignal;
  /** What the page keeps for a person who comes back to this entry of the history. */
  memory: Map<string, number>;
}

export interface Page<Data = unknown> {
  /** The heading where the node lacks the page's subsystem. */
  title: string;
  /** `former` are the data that it replaces during one visit. */
  load: (visit: Visit, former?: unknown) => Promise<Data>;
  View: FunctionComponent<{ data: Data } & Visit>;
  /** Seconds after which the data are loaded again. */
  everySecs?: number | ((parameters: Parameters) => number);
  /** Whether it follows the time range of the header. */
  isRanged?: boolean;
}

/** Checks that a view fits its data, and then forgets their type. */
export function page<Data>(definition: Page<Data>): Page {
  return definition as Page;
}

/** The node or the credential has nothing for a page; the message says how to change that. */
export class Absent extends Error {}

/** The signed-in person belongs to another organization than the one that the link names. */
export class OtherOrganization extends Error {}

/** The node no longer accepts the session; `cause` is its response. */
export class SessionEnded extends Error {}

/** The router's way to load the data of the present page again. */
export const reloader = new Store<() => Promise<void>>(async () => {});

/** Loads the data of the present page again, after a change that it is about. */
export function reload(): Promise<void> {
  return reloader.value();
}
