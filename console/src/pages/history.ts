// The node's samples as points of a plot.

import type { Schema } from "../api/types";

/** Each sample at its second. Samples that are far apart get an empty point between them: the node did not run then. */
export function withGaps({ samples, sample_secs }: Schema["NodeHistory"]): { secs: number; sample?: Schema["HistorySample"] }[] {
  const points = samples.map((sample) => ({ secs: Date.parse(sample.at) / 1_000, sample }));
  return points.flatMap((point, index) => {
    const before = points[index - 1]?.secs ?? point.secs;
    return point.secs - before > 3 * sample_secs ? [{ secs: before + sample_secs }, point] : [point];
  });
}
