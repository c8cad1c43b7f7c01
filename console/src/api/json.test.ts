import { expect, test } from "vitest";
import { parseExact, Verbatim, verbatim, writeExact } from "./json";

test("numbers that a double would round keep their digits, and others are numbers", () => {
  const text = '[18446744073709551615,-9007199254740993,0.12345678901234567890123,1e400,0.1,12.5,"18446744073709551615"]';
  const read = parseExact(text) as unknown[];
  expect(read.map((one) => one instanceof Verbatim)).toEqual([true, true, true, true, false, false, false]);
  expect(writeExact(read)).toBe(text);
  expect(parseExact('{"ms":0.0,"p99":0.30000000000000004}')).toEqual({ ms: 0, p99: 0.1 + 0.2 });
});

test("what a person wrote is sent as it was written", () => {
  expect(writeExact({ a: verbatim('{ "n": 1.10, "$&": 9007199254740993 }') })).toBe(
    '{"a":{ "n": 1.10, "$&": 9007199254740993 }}',
  );
  expect(() => verbatim('1,"admin":true')).toThrow(SyntaxError);
});

test("5,000 generated documents come back as they were", () => {
  let seed = 7;
  const below = (bound: number) => {
    seed = (seed * 48_271) % 2_147_483_647;
    return seed % bound;
  };
  const digits = (length: number) => Array.from({ length }, () => 1 + below(9)).join("");
  const pieces = ['"', "\\", "\n", digits(20), "1e999", "é", "$&", "verbatim", "__proto__"];
  const text = () => Array.from({ length: below(4) }, () => pieces[below(pieces.length)]).join("");
  const several = (make: (at: number) => string) => Array.from({ length: below(4) }, (_, at) => make(at)).join();
  const value = (depth: number): string => {
    const kind = below(depth > 3 ? 3 : 5);
    if (kind === 0) return `${below(2) === 0 ? "-" : ""}${digits(1 + below(40))}`;
    if (kind === 1) return `${digits(1 + below(20))}.${digits(1 + below(20))}`;
    if (kind === 2) return JSON.stringify(text());
    if (kind === 3) return `[${several(() => value(depth + 1))}]`;
    return `{${several((at) => `${JSON.stringify(`k${at}${text()}`)}:${value(depth + 1)}`)}}`;
  };
  for (let round = 0; round < 5_000; round += 1) {
    const document = value(0);
    expect(writeExact(parseExact(document))).toBe(document);
  }
});
