// The parts of pages that only compute.

import { expect, test } from "vitest";
import { parseExact } from "../api/json";
import type { LineEvent } from "../api/streams";
import { withGaps } from "./history";
import { csvCell, csvLine } from "./line/csv";
import { differences } from "./line/differences";

test("a time without samples is a gap, and a zero is none", () => {
  const samples = [0, 10, 100].map((secs) => ({
    at: new Date(secs * 1_000).toISOString(),
    received_per_sec: 0,
    rejected_per_sec: 0,
  }));
  expect(withGaps({ samples, sample_secs: 10 }).map(({ sample }) => sample?.received_per_sec)).toEqual([0, 0, undefined, 0]);
});

test("two versions of a schema differ by places; a list is a set, and a member of any name is one", () => {
  expect(
    differences({ type: "object", required: ["a", "b"], constructor: 1 }, { required: ["b", "a", "c"], type: "object" }),
  ).toEqual([
    { place: "/required", before: undefined, after: "c" },
    { place: "/constructor", before: 1, after: undefined },
  ]);
  expect(differences(1, "1")).toEqual([{ place: "/", before: 1, after: "1" }]);
});

test("a line of CSV has exact numbers and no formula", () => {
  const text =
    '{"sequence_number":18446744073709551615,"event_type":"=1+1","entity_id":"a,\\"b","payload":{"n":9007199254740993}}';
  expect(csvLine(parseExact(text) as LineEvent)).toBe(`18446744073709551615,,,'=1+1,,"a,""b",,"{""n"":9007199254740993}"\r\n`);
});

test("CSV escapes indented and full-width formulas, but not negative numbers", () => {
  for (const text of [" =1", "\u3000@A1", "＝1", "－1", "+1", "-1+1", "-01", "-", "\tx", "\u0000x"])
    expect(csvCell(text)).toBe(`'${text}`);
  for (const text of ["-1", "-0.5e3", "a=1", ""]) expect(csvCell(text)).toBe(text);
  expect(["-1,5", "-1\n"].map(csvCell)).toEqual(['"-1,5"', `"'-1\n"`]);
});
