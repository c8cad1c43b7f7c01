// A part of a page that loads its own data. Loading, an error and an empty answer look different.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { lostSince } from "../api/connection";
import { every } from "../live";
import { Empty, Problem } from "./values";

interface Props<T> {
  load: (options: { signal: AbortSignal }) => Promise<T>;
  /** Whether to load again in a moment, as long as work is under way. */
  isUnderWay?: (data: T) => boolean;
  children: (data: T, reload: () => Promise<void>) => ComponentChildren;
}

const UNDER_WAY_EVERY_SECS = 1;

/** It loads when it appears; give it a `key` to load for other arguments. It keeps its data through an error. */
export function Loaded<T>({ load, isUnderWay, children }: Props<T>) {
  const [state, setState] = useState<{ loaded?: { data: T; reload: () => Promise<void> }; error?: unknown }>({});
  useEffect(() => {
    const end = new AbortController();
    let isDue = false;
    const reload = async () => {
      try {
        const data = await load({ signal: end.signal });
        isDue = isUnderWay?.(data) ?? false;
        setState({ loaded: { data, reload } });
      } catch (error) {
        if (!end.signal.aborted) setState(({ loaded }) => ({ loaded, error }));
      }
    };
    void reload();
    if (isUnderWay) every(UNDER_WAY_EVERY_SECS, end.signal, async () => isDue && reload());
    end.signal.addEventListener(
      "abort",
      lostSince.listen((since) => since === undefined && reload()),
    );
    return () => end.abort();
  }, []);
  const { loaded, error } = state;
  return (
    <>
      {error !== undefined && <Problem error={error} />}
      {loaded
        ? children(loaded.data, loaded.reload)
        : error === undefined && (
            <div aria-busy="true">
              <Empty>Loading…</Empty>
            </div>
          )}
    </>
  );
}
