import { expect, test } from "vitest";
import type { LineEvent } from "../../api/streams";
import { PLACES_MAX, ROWS_MAX, rowsOf } from "./rows";

const stream = { tenant_id: "t", store_id: "s" };
const events = (first: number, length: number) =>
  Array.from(
    { length },
    (_, at) => ({ sequence_number: first + at, event_type: `t${(first + at) % 2}`, payload: {} }) as LineEvent,
  );

test("150,000 new events wait for the reader, and leave 1,000 rows at most", async () => {
  const rows = await rowsOf({ stream, filter: {}, first: 1, last: 0 }, {});
  for (let first = 1; first <= 150_000; first += 100) rows.add(events(first, 100));
  expect([rows.length, rows.waiting]).toEqual([0, 150_000]);
  rows.showNew();
  expect([rows.length, rows.lowest, rows.at(0)?.number]).toEqual([PLACES_MAX, 50_001, 150_000]);
  expect(Array.from({ length: rows.length }, (_, index) => rows.at(index)).filter(Boolean).length).toBeLessThanOrEqual(ROWS_MAX);
});

test("a filtered list never shows rows on both sides of matches that it dropped", async () => {
  const rows = await rowsOf({ stream, filter: { event_type: "t0" }, first: 1, last: 0 }, {});
  rows.add(events(1, 10));
  rows.showNew();
  expect([rows.length, rows.lowest]).toEqual([5, 1]);
  rows.add(events(11, 2_000));
  expect([rows.waiting, rows.at(0)?.number]).toEqual([1_000, 10]);
  rows.showNew();
  expect([rows.length, rows.lowest, rows.at(499)?.number]).toEqual([500, 1_012, 1_012]);
});
