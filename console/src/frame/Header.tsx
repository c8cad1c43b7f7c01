// The header: sections and their pages, the search, the time range with its zone, the state of the connection, and signing out.

import { useState } from "preact/hooks";
import { person, session } from "../api/client";
import { lostSince } from "../api/connection";
import { passkeyHint } from "../api/passkeyHint";
import { useStore } from "../store";
import { isUtc, zone } from "../ui/format";
import { Action, Select, valuesOf } from "../ui/forms";
import { State } from "../ui/values";
import { type Entry, mayOpen, pageNamed, SECTIONS, targetOf } from "./menu";
import { go, here, place, RANGES } from "./place";
import { screen, show } from "./router";
import { tabsOf } from "./tabs";

export function Header({ name }: { name: string }) {
  const isLost = useStore(lostSince) !== undefined;
  // The phone menu is open for one visit, so any navigation closes it.
  const visit = useStore(screen).key;
  const [menuVisit, setMenuVisit] = useState<number | undefined>(undefined);
  const isExpanded = menuVisit === visit;
  const { parameters } = here();
  const holds = ({ pages }: Entry) => Object.hasOwn(pages, name);
  const isOpen = (entry?: Entry) => mayOpen(targetOf(entry));
  const section = SECTIONS.find(({ entries }) => entries.some(holds));
  const tabs = tabsOf(section?.entries ?? [], name, parameters);
  const change = (changes: Record<string, string | undefined>) => go(name, { ...here().parameters, ...changes });
  return (
    <header class={isExpanded ? undefined : "collapsed"}>
      <div class="bar">
        <a class="brand" href={place(person.isOpen && !session.isOpen ? "approvals" : "home")}>
          Bowline
        </a>
        <button
          type="button"
          class="menu"
          aria-expanded={isExpanded}
          onClick={() => setMenuVisit(isExpanded ? undefined : visit)}
        >
          Menu
        </button>
        <nav aria-label="Sections">
          {SECTIONS.filter((one) => isOpen(one.entries[0])).map((one) => (
            <a key={one.text} href={place(targetOf(one.entries[0]))} aria-current={one === section ? "true" : undefined}>
              {one.text}
            </a>
          ))}
        </nav>
        {session.isOpen && <Search />}
        <span class="connection">
          <State is={isLost ? "lost" : "connected"} />
        </span>
        {(session.isOpen || person.isOpen) && <Action text="Sign out" run={signOut} />}
      </div>
      <div class="bar second">
        <nav aria-label="Pages in this section">
          {tabs.length > 1 &&
            tabs.map(({ text, target, isCurrent }) => (
              <a
                key={text}
                href={place(target, { tenant_id: parameters.tenant_id })}
                aria-current={isCurrent ? "page" : undefined}
              >
                {text}
              </a>
            ))}
        </nav>
        {pageNamed(name)?.isRanged && (
          <Select
            key={parameters.range}
            label="Time"
            name="range"
            options={RANGES}
            value={parameters.range}
            onChange={(range) => change({ range, cursor: undefined })}
          />
        )}
        <button
          type="button"
          class="plain"
          title={isUtc() ? "Show local times" : "Show times in UTC"}
          onClick={() => change({ zone: isUtc() ? undefined : "utc" })}
        >
          Times in {isUtc() ? "UTC" : `local time, ${zone()}`}
        </button>
      </div>
    </header>
  );
}

function Search() {
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const { text } = valuesOf(event.currentTarget as HTMLFormElement);
    if (text !== undefined) go("find", { text });
  };
  return (
    <form class="find" role="search" onSubmit={submit}>
      <label>
        <span class="unseen">Search</span>
        <input
          id="find"
          name="text"
          type="search"
          autoComplete="off"
          spellcheck={false}
          placeholder="Search ID, name or hash  /"
        />
      </label>
    </form>
  );
}

/** Ends both sessions on the node. Until it has answered they are open, and the page says so. */
async function signOut(): Promise<void> {
  await Promise.all([person.end(), session.end()]).catch((error: Error) => {
    throw new Error(`You are still signed in. ${error.message}`);
  });
  passkeyHint.clear();
  await show();
}
