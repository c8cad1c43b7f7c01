// Work that goes on while a page is open: only in the tab that is seen, since a browser opens few connections to one node, and a tab
// in the background should not keep one of them.

/** Runs `run` with a signal of its own each time that the tab becomes visible, and ends it when the tab is hidden. */
export function whileVisible(signal, run) {
  if (signal.aborted) return;
  let running;
  const change = () => {
    if (document.hidden || signal.aborted) {
      running?.abort();
      running = undefined;
    } else if (running === undefined) {
      running = new AbortController();
      run(running.signal);
    }
  };
  document.addEventListener("visibilitychange", change);
  signal.addEventListener("abort", () => {
    document.removeEventListener("visibilitychange", change);
    change();
  });
  change();
}

/** Waits, or until the signal. */
export function pause(milliseconds, signal) {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      // The signal may live for a day, and would keep each listener as long.
      signal.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, milliseconds);
    signal.addEventListener("abort", end);
  });
}

/**
 * Runs `run` now and again, each time so many seconds after the last run has ended. Its errors are its own. With `isLoaded` the first
 * run was a moment ago.
 */
export function every(seconds, signal, run, isLoaded = false) {
  let isFresh = isLoaded;
  whileVisible(signal, async (visible) => {
    while (!visible.aborted) {
      if (!isFresh) await run(visible);
      isFresh = false;
      await pause(seconds * 1_000, visible);
    }
  });
}
