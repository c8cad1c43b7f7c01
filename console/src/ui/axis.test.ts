import { expect, test } from "vitest";
import { timeRange } from "./axis";

test("the axis spans about a minute around no point, one point or close ones", () => {
  const now = Date.now() / 1_000;
  for (const times of [[], [now], [now - 10, now]]) {
    const [from, to] = timeRange(times, false);
    expect(to - from).toBeCloseTo(62.4);
    expect(to).toBeGreaterThan(now);
  }
  expect(timeRange([1_000, 3_000], true)).toEqual([900, 3_100]);
});
