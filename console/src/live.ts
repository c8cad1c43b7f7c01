// Work that goes on while a page is open. It runs only in a visible tab, so that a tab in the background costs the node nothing.

/** Runs `run` with a signal of its own each time that the tab becomes visible, and ends it when the tab is hidden. */
export function whileVisible(signal: AbortSignal, run: (visible: AbortSignal) => unknown): void {
  if (signal.aborted) return;
  let running: AbortController | undefined;
  const change = () => {
    if (document.hidden || signal.aborted) {
      running?.abort();
      running = undefined;
    } else if (running === undefined) {
      running = new AbortController();
      run(running.signal);
    }
  };
  document.addEventListener("visibilitychange", change, { signal });
  signal.addEventListener("abort", change);
  change();
}

/** Waits for a time, or until the signal. */
export function pause(milliseconds: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      // The signal may live for a day, and would keep each listener as long.
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : milliseconds);
    signal?.addEventListener("abort", end);
  });
}

/** Runs `run` so many seconds after its last run, and at once when the tab becomes visible again. `run` handles its errors. */
export function every(seconds: number, signal: AbortSignal, run: () => Promise<unknown>): void {
  let isFresh = true;
  whileVisible(signal, async (visible) => {
    while (!visible.aborted) {
      if (!isFresh) await run();
      isFresh = false;
      await pause(seconds * 1_000, visible);
    }
  });
}

/** Whether a person has selected text in an element, or has the focus in one of its tables. Then its rows must not move. */
export function isInUse(element: Element | null): boolean {
  const selection = getSelection();
  const isSelected = selection?.isCollapsed === false && element?.contains(selection.anchorNode) === true;
  return isSelected || element?.querySelector("tbody :focus-visible") != null;
}
