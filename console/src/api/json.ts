// JSON without loss: a number that a double would round stays the text that it was, on its way in and on its way out.
//
// This is for showing and sending. Signed JSON is read by the client's `parse`, which refuses such numbers.

/** A piece of JSON that is written out as it came. */
export class Verbatim {
  constructor(readonly text: string) {}

  toString(): string {
    return this.text;
  }
}

/** Stands for a `Verbatim` inside a string. It is random, so that no text of an event can imitate it. */
const MARK = `verbatim${crypto.getRandomValues(new Uint32Array(4)).join("")}:`;
const MARKED = new RegExp(`"${MARK}(\\d+)"`, "g");
/** A number can lose something only with 16 digits, or with a large exponent. */
const SUSPECT = /[\d.]{16}|\d[eE][+-]?\d{3}/;
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?/g;

export function parseExact(text: string): unknown {
  if (!SUSPECT.test(text)) return JSON.parse(text);
  let isMarked = false;
  const marked = text.replace(TOKEN, (token) => {
    if (token.startsWith('"') || isKept(token)) return token;
    isMarked = true;
    return `"${MARK}${token}"`;
  });
  if (!isMarked) return JSON.parse(text);
  return JSON.parse(marked, (_, value: unknown) =>
    typeof value === "string" && value.startsWith(MARK) ? new Verbatim(value.slice(MARK.length)) : value,
  );
}

export function writeExact(value: unknown, indent?: number): string {
  const texts: string[] = [];
  const mark = (_: string, member: unknown) => (member instanceof Verbatim ? `${MARK}${texts.push(member.text) - 1}` : member);
  const written = JSON.stringify(value, mark, indent) ?? "";
  return texts.length === 0 ? written : written.replace(MARKED, (_, index) => texts[Number(index)] ?? "null");
}

/** JSON as a person wrote it. Throws a `SyntaxError` with the place if it is none. */
export function verbatim(text: string): Verbatim {
  JSON.parse(text);
  return new Verbatim(text);
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return value !== null && typeof value === "object" && !Array.isArray(value) && !(value instanceof Verbatim);
}

function isKept(literal: string): boolean {
  const value = Number(literal);
  if (/^-?\d+$/.test(literal)) return Number.isSafeInteger(value);
  return Number.isFinite(value) && digitsOf(literal) === digitsOf(String(value));
}

/** The significant digits of a literal. */
function digitsOf(literal: string): string {
  return literal.replace(/e.*|[-.]/gi, "").replace(/^0+|0+$/g, "");
}
