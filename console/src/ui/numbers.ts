// Reads numbers as people type them, with a decimal point or comma and optional digit groups.
//
// It never guesses from the browser's locale, which need not be the person's, and never rounds.

import { parseExact } from "../api/json";

const AMBIGUOUS = /^[-+]?[1-9]\d{0,2}[.,]\d{3}$/;
/** Sign, whole part with its group separator, fraction after a different separator, and exponent. Indian groups have two digits. */
const NUMBER = /^([-+]?)(\d*|[1-9]\d{0,2}([.,'’\s])(?:(?:\d{3}\3)*|(?:\d\d\3)*)\d{3})(?:([.,])(\d*))?(e[-+]?\d+)?$/i;

/** Text that is not a usable number. Editors keep it in the number's place until it is corrected. */
export class InvalidNumber extends Error {
  constructor(
    readonly text: string,
    problem: string,
  ) {
    super(`“${text}” ${problem}.`);
  }

  override toString(): string {
    return this.text;
  }
}

/** The number as a JSON literal of any length. */
export function readDecimal(typed: string): string | InvalidNumber {
  const text = typed.trim().replace("−", "-");
  if (AMBIGUOUS.test(text))
    return new InvalidNumber(typed, `is ambiguous. Write ${text.replace(/[.,]/, "")} for thousands, or ${text}0 for a fraction`);
  const [, sign, whole = "", group, point, fraction = "", exponent = ""] = NUMBER.exec(text) ?? [];
  if (whole + fraction === "" || (group && group === point))
    return new InvalidNumber(typed, "is not a number. Write it like 1250.50 or 1250,50");
  return `${sign === "-" ? sign : ""}${BigInt(whole.replace(/\D/g, ""))}${`.${fraction}`.replace(/\.?0*$/, "")}${exponent}`;
}

export function readNumber(text: string): number | InvalidNumber {
  const literal = readDecimal(text);
  if (literal instanceof InvalidNumber) return literal;
  const value = parseExact(literal);
  return typeof value === "number" ? value : new InvalidNumber(text, "has too many digits to be stored exactly");
}

/** An optional field's value. Unless a `Form` has validated the field, check the result with `findInvalid` before sending it. */
export const numberOf = (text?: string) => (text ? (readNumber(text) as number) : undefined);

export function findInvalid(value: unknown): InvalidNumber | undefined {
  if (value instanceof InvalidNumber) return value;
  return value && typeof value === "object" ? Object.values(value).map(findInvalid).find(Boolean) : undefined;
}

/** A value as the text of an input; a number reads back as itself. */
export function inputText(value: unknown): string {
  const text = String(value ?? "");
  return typeof value === "number" && AMBIGUOUS.test(text) ? `${text}0` : text;
}
