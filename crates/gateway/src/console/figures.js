// Rates and latencies of the last hour: the node keeps them, so that a plot is there as soon as the page is.

import { ask } from "./api.js";
import { svg } from "./dom.js";
import { every } from "./live.js";

const EVERY_SECS = 5;
/** Those of an hour. */
const SAMPLES_MAX = 360;
const SPAN_MIN_MS = 5 * 60 * 1_000;
const [WIDTH, HEIGHT] = [300, 60];

/** What is plotted: a name for people, and the member of a sample. */
export const PLOTS = [
  { name: "Events a second", member: "received_per_sec" },
  { name: "Rejected a second", member: "rejected_per_sec" },
  { name: "Ingest, 95 of 100 within", member: "ingest_ms", unit: "ms" },
  { name: "Commit to disk, 95 of 100 within", member: "append_ms", unit: "ms" },
];

/** Calls `listener` with all samples, or with an error, now and again until the signal. */
export function watch(signal, listener) {
  let samples = [];
  let gapMs = Infinity;
  let isRefused = false;
  every(EVERY_SECS, signal, async (visible) => {
    // A key that may not read them now may not later either.
    if (isRefused) return;
    try {
      const answer = await ask("/health/history", { query: { after: samples.at(-1)?.at }, signal: visible });
      samples = [...samples, ...answer.samples].slice(-SAMPLES_MAX);
      // Values that are further apart are not joined by a line: the node did not run between them.
      gapMs = 3 * answer.sample_secs * 1_000;
      listener({ samples, gapMs });
    } catch (error) {
      if (visible.aborted) return;
      isRefused = [401, 403, 404].includes(error.status);
      listener({ samples, gapMs, error });
    }
  });
}

/** The drawing of one plot; `draw` puts the samples into it. */
export function plot({ name, member, unit = "" }) {
  const line = svg("path", { class: "line" });
  const drawing = svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${name}: no value yet` }, line);
  const draw = ({ samples, gapMs }) => {
    const moments = samples.map((sample) => Date.parse(sample.at));
    const present = samples.map((sample, at) => [moments[at], sample[member]]).filter(([, value]) => value !== null);
    const most = Math.max(...present.map(([, value]) => value), 0);
    const end = moments.at(-1) ?? 0;
    const span = Math.max(end - (moments[0] ?? end), SPAN_MIN_MS);
    let last = -Infinity;
    const points = present.map(([time, value]) => {
      const x = WIDTH * (1 - (end - time) / span);
      const y = HEIGHT - 2 - (most === 0 ? 0 : (value / most) * (HEIGHT - 6));
      const verb = time - last > gapMs ? "M" : "L";
      last = time;
      return `${verb}${x.toFixed(1)} ${y.toFixed(1)}`;
    });
    line.setAttribute("d", points.join(""));
    const latest = present.at(-1);
    const now = latest !== undefined && latest[0] === end ? rounded(latest[1], unit) : "–";
    drawing.setAttribute("aria-label", `${name}: now ${now}, at most ${rounded(most, unit)}`);
    return { now, most: rounded(most, unit) };
  };
  return { drawing, draw };
}

function rounded(value, unit) {
  const digits = value >= 100 || value === 0 ? 0 : value >= 10 ? 1 : 2;
  return `${value.toLocaleString(undefined, { maximumFractionDigits: digits })}${unit === "" ? "" : ` ${unit}`}`;
}
