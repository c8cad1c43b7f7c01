// JSON as it is signed: RFC 8785 on the way out, RFC 7493 on the way in.
//
// A text with two members of one name, or with a number that a double doesn't keep, is refused: two readers would take two
// values from it, and one signature would hold for both. `JSON.parse` takes both, so events are read with `parse`,
// or with `parseStored` if they may predate this rule.

/** A value that JSON can express. */
export type Json = null | boolean | number | string | readonly Json[] | { readonly [name: string]: Json };

/** Arrays and objects inside one another at most, as the sequencer has it. */
const DEPTH_MAX = 127;

/** The RFC 8785 form of a value: equal values have equal texts. Throws for what has no such form. */
export function canonical(value: Json): string {
  return written(value, 0);
}

function written(value: unknown, depth: number): string {
  if (value === null || typeof value === "boolean") return String(value);
  if (typeof value === "number") {
    if (!Number.isFinite(value)) throw new TypeError(`${value} is not a number that JSON can express`);
    return String(value);
  }
  if (typeof value === "string") {
    if (/\p{Surrogate}/u.test(value)) throw new TypeError("a text has half of a surrogate pair");
    return JSON.stringify(value);
  }
  if (depth === DEPTH_MAX) throw new TypeError("the value is nested too deeply");
  if (Array.isArray(value)) return `[${Array.from(value, (item) => written(item, depth + 1)).join(",")}]`;
  if (Object.prototype.toString.call(value) !== "[object Object]") {
    throw new TypeError(`${typeof value} is not a JSON value`);
  }
  const members = Object.entries(value as object);
  // The order is that of UTF-16 code units, as JavaScript compares texts.
  members.sort(([left], [right]) => (left < right ? -1 : 1));
  return `{${members.map(([name, member]) => `${written(name, depth)}:${written(member, depth + 1)}`).join(",")}}`;
}

/** Reads JSON strictly. Throws a `SyntaxError` for what canonical JSON can't express. */
export function parse(text: string): Json {
  const parser = new Parser(text);
  const value = parser.value(0);
  parser.end();
  return value;
}

/**
 * Like `parse`, for JSON that contains stored events. Inside a `payload` member it also accepts what the first release did, and
 * calls `warn` each time: the last of two equal keys counts, and any fraction is rounded to a double.
 */
export function parseStored(text: string, warn: (problem: string) => void = () => undefined): Json {
  const parser = new Parser(text, warn);
  const value = parser.value(0);
  parser.end();
  return value;
}

const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
const LITERALS: [string, Json][] = [["null", null], ["true", true], ["false", false]];

class Parser {
  readonly #text: string;
  readonly #warn: ((problem: string) => void) | undefined;
  #at = 0;
  #isInPayload = false;

  constructor(text: string, warn?: (problem: string) => void) {
    this.#warn = warn;
    this.#text = text;
  }

  value(depth: number): Json {
    if (depth > DEPTH_MAX) throw this.#wrong("is nested too deeply");
    const first = this.#next();
    if (first === '"') return this.#string();
    if (first === "[") return this.#array(depth);
    if (first === "{") return this.#object(depth);
    for (const [word, value] of LITERALS) {
      if (this.#text.startsWith(word, this.#at)) {
        this.#at += word.length;
        return value;
      }
    }
    return this.#number();
  }

  end(): void {
    if (this.#next() !== undefined) throw this.#wrong("goes on after its value");
  }

  /** The next character that is no blank. */
  #next(): string | undefined {
    while (" \t\n\r".includes(this.#text[this.#at] ?? "x")) this.#at += 1;
    return this.#text[this.#at];
  }

  #take(character: string): boolean {
    const isThere = this.#next() === character;
    if (isThere) this.#at += 1;
    return isThere;
  }

  #array(depth: number): Json {
    const items: Json[] = [];
    this.#at += 1;
    if (this.#take("]")) return items;
    do items.push(this.value(depth + 1));
    while (this.#take(","));
    if (!this.#take("]")) throw this.#wrong("has an array that does not end");
    return items;
  }

  #object(depth: number): Json {
    const members = new Map<string, Json>();
    this.#at += 1;
    if (this.#take("}")) return {};
    do {
      const name = this.#next() === '"' ? this.#string() : undefined;
      if (name === undefined || !this.#take(":")) throw this.#wrong("has no name where one belongs");
      if (members.has(name)) this.#ambiguous("has an object with two members of one name");
      const wasInPayload = this.#isInPayload;
      this.#isInPayload ||= name === "payload";
      members.set(name, this.value(depth + 1));
      this.#isInPayload = wasInPayload;
    } while (this.#take(","));
    if (!this.#take("}")) throw this.#wrong("has an object that does not end");
    return Object.fromEntries(members);
  }

  #string(): string {
    const start = this.#at;
    let end = start;
    let escapes: number;
    do {
      end = this.#text.indexOf('"', end + 1);
      if (end < 0) throw this.#wrong("has a text that does not end");
      for (escapes = 0; this.#text[end - 1 - escapes] === "\\"; ) escapes += 1;
    } while (escapes % 2 === 1);
    this.#at = end + 1;
    return JSON.parse(this.#text.slice(start, end + 1)) as string;
  }

  #number(): number {
    NUMBER.lastIndex = this.#at;
    const literal = NUMBER.exec(this.#text)?.[0];
    if (literal === undefined) throw this.#wrong("has no value where one belongs");
    const value = Number(literal);
    if (decimal(literal) !== decimal(String(value))) {
      const problem = `has a number with more digits than a double keeps: ${literal.slice(0, 64)}`;
      if (!Number.isFinite(value) || !/[.eE]/.test(literal)) throw this.#wrong(problem);
      if (!isPrintedDouble(literal, value)) this.#ambiguous(problem);
    }
    this.#at += literal.length;
    return value;
  }

  #ambiguous(problem: string): void {
    if (!this.#warn || !this.#isInPayload) throw this.#wrong(problem);
    this.#warn(this.#wrong(problem).message);
  }

  #wrong(problem: string): SyntaxError {
    return new SyntaxError(`the JSON ${problem}, at character ${this.#at}`);
  }
}

/** Whether the literal is its double rounded half to even, as `%.17g` prints it. `toExponential` would round ties up. */
function isPrintedDouble(literal: string, value: number): boolean {
  let [scaled, shift] = [Math.abs(value), 0];
  for (; !Number.isInteger(scaled); shift += 1) scaled *= 2;
  const exact = BigInt(scaled) * 5n ** BigInt(shift);
  const given = decimal(literal.replace(/^-/, ""));
  const unit = 10n ** BigInt(Math.max(0, String(exact).length - given.indexOf("e")));
  const [kept, twiceRest] = [exact / unit, (exact % unit) * 2n];
  const rounded = twiceRest > unit || (twiceRest === unit && kept % 2n === 1n) ? kept + 1n : kept;
  return decimal(`${rounded * unit}e${-shift}`) === given;
}

/** One spelling for all literals of a number: its digits and the power of ten. */
function decimal(literal: string): string {
  const [mantissa = "", exponent = "0"] = literal.toLowerCase().split("e");
  const [whole = "", fraction = ""] = mantissa.replace("-", "").split(".");
  const digits = (whole + fraction).replace(/^0+/, "");
  const shortest = digits.replace(/0+$/, "");
  if (shortest === "") return "0";
  const power = Number(exponent) - fraction.length + digits.length - shortest.length;
  return `${literal.startsWith("-") ? "-" : ""}${shortest}e${power}`;
}
