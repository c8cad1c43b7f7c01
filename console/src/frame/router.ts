// The way from an address to a page with its data.
//
// The former page stays until the next one has its data. A page keeps its data while the node does not answer, and loads them
// again when the node is back.

import { person, session } from "../api/client";
import { lostSince } from "../api/connection";
import { hasStatus } from "../api/error";
import { every, isInUse } from "../live";
import { backFromProvider } from "../pages/signIn";
import { Store } from "../store";
import { isOfPeople, mayOpen, pageNamed } from "./menu";
import { OtherOrganization, type Page, reloader, SessionEnded, type Visit } from "./page";
import { here } from "./place";

/** Entries of the history whose scroll positions are kept. */
const ENTRIES_MAX = 100;

export type Screen = { name: string; key: number } & (
  | { kind: "starting" | "unknown" }
  | { kind: "sign-in"; error?: unknown }
  | { kind: "failed"; page: Page; error: unknown }
  /** `error` is why the data could not be loaded again. */
  | { kind: "page"; page: Page; visit: Visit; data: unknown; error?: unknown }
);

export const screen = new Store<Screen>({ kind: "starting", name: "", key: 0 });
export const isLoading = new Store(true);

const memories = new Map<number, Visit["memory"]>();
let memory: Visit["memory"] = new Map();
let present = new AbortController();
let visits = 0;

export async function startRouter(): Promise<void> {
  history.scrollRestoration = "manual";
  addEventListener("hashchange", () => {
    memory.set("scrollY", scrollY);
    void show();
  });
  // Another tab has signed in or out. A page that may stay keeps what is written on it.
  addEventListener("storage", () => (screen.value.kind === "sign-in") === mayOpen(here().name) && show());
  lostSince.listen((since) => since === undefined && reloader.value());
  try {
    await backFromProvider();
    // Home needs an API key, so a person starts in the inbox.
    if (location.hash === "" && person.isOpen && !session.isOpen) history.replaceState(history.state, "", "#/approvals");
    await show();
  } catch (error) {
    screen.set({ kind: "sign-in", name: here().name, key: 0, error });
    isLoading.set(false);
  }
}

/** Where the present entry of the history was scrolled to. */
export function scrolledTo(): number {
  return memory.get("scrollY") ?? 0;
}

/** Shows the page that the address names. */
export async function show(): Promise<void> {
  present.abort();
  present = new AbortController();
  visits += 1;
  memory = memoryOfEntry();
  const { name, parameters } = here();
  const [page, key] = [pageNamed(name), visits];
  reloader.set(async () => {});
  if (page === undefined || !mayOpen(name)) {
    screen.set({ kind: page ? "sign-in" : "unknown", name, key });
    isLoading.set(false);
    return;
  }
  const visit = { parameters, signal: present.signal, memory };
  const load = loader(page, visit, { name, key });
  isLoading.set(true);
  await load();
  if (visit.signal.aborted) return;
  isLoading.set(false);
  reloader.set(load);
  const secs = typeof page.everySecs === "function" ? page.everySecs(parameters) : page.everySecs;
  const isDue = () => screen.value.kind === "page" && lostSince.value === undefined && !isInUse(document.querySelector("main"));
  if (secs !== undefined) every(secs, visit.signal, async () => isDue() && load());
}

function loader(page: Page, visit: Visit, identity: { name: string; key: number }): () => Promise<void> {
  let data: unknown;
  let [begun, shown] = [0, 0];
  return async () => {
    begun += 1;
    const own = begun;
    try {
      const loaded = await page.load(visit, data);
      // An older answer must not replace a newer one.
      if (visit.signal.aborted || own < shown) return;
      [data, shown] = [loaded, own];
      screen.set({ kind: "page", ...identity, page, visit, data });
    } catch (error) {
      if (visit.signal.aborted) return;
      if (hasStatus(error, 401)) askWhoIsThere(identity, error);
      else if (error instanceof OtherOrganization) screen.set({ kind: "sign-in", ...identity, error });
      else if (shown > 0) screen.set({ kind: "page", ...identity, page, visit, data, error });
      else screen.set({ kind: "failed", ...identity, page, error });
    }
  };
}

function askWhoIsThere(identity: { name: string; key: number }, error: unknown): void {
  present.abort();
  (person.isOpen && isOfPeople(identity.name) ? person : session).forget();
  screen.set({ kind: "sign-in", ...identity, error: new SessionEnded("The session has ended.", { cause: error }) });
  isLoading.set(false);
}

/** An entry of the history gets a number when it is first shown, and has it again when the browser goes back to it. */
function memoryOfEntry(): Visit["memory"] {
  const entry: number = history.state?.entry ?? Math.random();
  history.replaceState({ entry }, "");
  const found = memories.get(entry) ?? new Map();
  memories.set(entry, found);
  for (const oldest of [...memories.keys()].slice(0, -ENTRIES_MAX)) memories.delete(oldest);
  return found;
}
