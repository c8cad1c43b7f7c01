// The frame around every page: header, the state of the connection, the page or its error, footer and keys of the keyboard.

import { useEffect, useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { lostSince } from "../api/connection";
import { ApiError, hasStatus } from "../api/error";
import { SignIn } from "../pages/signIn";
import { useStore } from "../store";
import { announcement } from "../ui/browser";
import { Dialog, Question } from "../ui/forms";
import { Facts } from "../ui/lists";
import { Copyable, Empty, Heading, Link, Problem, Sentence, Time } from "../ui/values";
import { keepFocusWithin } from "./focus";
import { Header } from "./Header";
import { ENTRIES, isOfPeople, mayOpen, targetOf } from "./menu";
import { Absent } from "./page";
import { go, here } from "./place";
import { isLoading, type Screen, screen, scrolledTo, show } from "./router";

export function App() {
  const shown = useStore(screen);
  const isBusy = useStore(isLoading);
  const main = useRef<HTMLElement>(null);
  const [isHelping, setHelping] = useState(false);
  useEffect(() => listenToKeys(() => setHelping(true)), []);
  useEffect(() => keepFocusWithin(main.current as HTMLElement), []);
  useLayoutEffect(() => {
    scrollTo(0, scrolledTo());
    const keyField = shown.kind === "sign-in" ? document.getElementById("key") : null;
    if (keyField && !keyField.closest("details")) keyField.focus();
    else if (shown.key > 1) main.current?.focus({ preventScroll: true });
  }, [shown.key, shown.kind]);
  return (
    <>
      <button type="button" class="skip" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <Header name={shown.name} />
      <LostNode />
      <main ref={main} tabIndex={-1} aria-busy={isBusy || undefined}>
        <Content key={shown.key} shown={shown} />
      </main>
      <footer>
        <a href="docs">API reference</a> · <a href="console/licences.txt">Licences</a> ·{" "}
        <button type="button" class="plain" onClick={() => setHelping(true)}>
          Keyboard shortcuts
        </button>
      </footer>
      {isHelping && <Help onClose={() => setHelping(false)} />}
      <Question />
      <Announcer />
    </>
  );
}

function Content({ shown }: { shown: Screen }) {
  const [fault] = useErrorBoundary((error) => console.error(error));
  if (fault) return <Failure title="" error={fault} />;
  switch (shown.kind) {
    case "starting":
      return <Empty>Loading…</Empty>;
    case "unknown":
      return (
        <>
          <Heading text="Page not found" />
          <Link to="home">Home</Link>
        </>
      );
    case "sign-in": {
      // A person may not open what only a key shows.
      const done = async () => (mayOpen(here().name) ? show() : go("approvals"));
      return <SignIn error={shown.error} isForPeople={isOfPeople(shown.name)} done={done} />;
    }
    case "failed":
      return <Failure title={shown.page.title} error={shown.error} />;
    case "page":
      return (
        <>
          {shown.error !== undefined && !hasStatus(shown.error, 0) && <Problem error={shown.error} />}
          <shown.page.View data={shown.data} {...shown.visit} />
        </>
      );
  }
}

/** A page whose subsystem is off names the setting; any other error has its remedy. */
function Failure({ title, error }: { title: string; error: unknown }) {
  if (error instanceof Absent)
    return (
      <>
        <Heading text={title} />
        <Empty>{error.message}</Empty>
      </>
    );
  if (error instanceof ApiError && error.code === "SUBSYSTEM_DISABLED") {
    const reason = (error.details as { reason?: unknown } | undefined)?.reason;
    return (
      <>
        <Heading text={title} />
        <Empty>{error.message}.</Empty>
        <p>
          <Sentence text={error.remedy} />
        </p>
        {reason === "agents_disabled" && <Copyable text="agents: { enabled: true }" />}
      </>
    );
  }
  return (
    <>
      <Heading text="Could not load this page" />
      <Problem error={error} />
      <button type="button" onClick={show}>
        Try again
      </button>
    </>
  );
}

function LostNode() {
  const since = useStore(lostSince);
  if (since === undefined) return null;
  return (
    <div class="lost-node" role="alert">
      The node has been unreachable since <Time at={since} />. Showing the last known data while reconnecting.
    </div>
  );
}

function Announcer() {
  return (
    <div class="unseen" role="status">
      {useStore(announcement)}
    </div>
  );
}

function Help({ onClose }: { onClose: () => void }) {
  const pages = ENTRIES.filter(({ key }) => key).map(({ key, text }) => [`g ${key}`, text]);
  return (
    <Dialog title="Keyboard shortcuts" onClose={onClose}>
      <Facts of={{ "/ or Ctrl K": "Search by ID, name or hash", ...Object.fromEntries(pages), "?": "This list" }} />
      <button type="button" onClick={onClose}>
        Close
      </button>
    </Dialog>
  );
}

/** Returns the function that ends the listening. */
function listenToKeys(help: () => void): () => void {
  let isGoing = false;
  const pressed = (event: KeyboardEvent) => {
    const isTyping =
      (event.target as Element).matches("input, textarea, select") || document.querySelector("dialog[open]") !== null;
    const isPlain = !isTyping && !event.ctrlKey && !event.metaKey && !event.altKey;
    const entry = isPlain && isGoing ? ENTRIES.find(({ key }) => key === event.key) : undefined;
    isGoing = isPlain && event.key === "g";
    if (entry && mayOpen(targetOf(entry))) go(targetOf(entry));
    else if (isPlain && event.key === "?") help();
    else if ((isPlain && event.key === "/") || ((event.ctrlKey || event.metaKey) && event.key === "k")) {
      event.preventDefault();
      document.getElementById("find")?.focus();
    }
  };
  addEventListener("keydown", pressed);
  return () => removeEventListener("keydown", pressed);
}
