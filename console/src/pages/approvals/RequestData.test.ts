// Amounts as people type them.

import { expect, test } from "vitest";
import { writeExact } from "../../api/json";
import { dataOf } from "./RequestData";

const sent = (text: string) => writeExact(dataOf({ "data.a": text }, [{ name: "a", label: "Amount", type: "number" }]));

test.each([
  ["12,50", 12.5],
  ["1.250,00", 1250],
  ["1,250.00", 1250],
  ["1.250.000", 1250000],
  ["12,34,567.5", 1234567.5],
  ["1\u202f250,125", 1250.125],
  ["1’250.50", 1250.5],
  ["0,125", 0.125],
  ["1250.125", 1250.125],
  ["1.2500", 1.25],
  ["−,5", -0.5],
  ["007", 7],
  ["1e-7", 1e-7],
])("%s is %d", (text, a) => expect(sent(text)).toBe(JSON.stringify({ a })));

test.each(["1.250", "1,250", "-999.000"])("%s is ambiguous", (text) => expect(() => sent(text)).toThrow(/Amount.*ambiguous/));

test.each(["1,25,0", "1.250.00", "12 50", "1,2.5", "0.125,5", "5k", "0x10", "-", ",", "true", "2²"])("%s is invalid", (text) =>
  expect(() => sent(text)).toThrow("not a number"),
);

test.each(["9007199254740993", "0,12345678901234567891", "1e999", "1e-999"])("%s is not rounded", (text) =>
  expect(() => sent(text)).toThrow("too many digits"),
);
