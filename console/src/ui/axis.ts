// The time axis of a plot: the span that it shows, and the labels of its ticks.

import { dayTime } from "./format";

/** Seconds that the axis spans at least. */
const SPAN_SECS_MIN = 60;

/** It takes the points' own times: uPlot would stretch the range of a single point to 1,000 days. */
export function timeRange(times: ArrayLike<number>, isBars: boolean): [number, number] {
  const end = times[times.length - 1] ?? Date.now() / 1_000;
  const span = Math.max(end - (times[0] ?? end), SPAN_SECS_MIN);
  const margin = span / (isBars ? 20 : 50);
  return [end - span - margin, end + margin];
}

export function timeLabels(ticks: number[], stepSecs: number): string[] {
  const [from, to] = stepSecs >= 86_400 ? [5, 10] : stepSecs >= 60 ? [11, 16] : [11, 19];
  return ticks.map((secs) => dayTime(new Date(secs * 1_000)).slice(from, to));
}
