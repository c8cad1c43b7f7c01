// JSON as it is signed: RFC 8785 on the way out, RFC 7493 on the way in.
//
// A text with two members of one name, or with a number that a double does not keep, is refused: two readers would take two
// values from it, and one signature would hold for both. `JSON.parse` takes both.

/** Arrays and objects inside one another at most, as the sequencer has it. */
const DEPTH_MAX = 127;

/** The RFC 8785 form of a value: equal values have equal texts. Throws for what has no such form. */
export function canonical(value, depth = 0) {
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
  if (Array.isArray(value)) return `[${value.map((item) => canonical(item, depth + 1)).join(",")}]`;
  if (typeof value !== "object") throw new TypeError(`${typeof value} is not a JSON value`);
  // The order is that of UTF-16 code units, as JavaScript compares texts.
  const members = Object.entries(value).sort(([left], [right]) => (left < right ? -1 : 1));
  return `{${members.map(([name, member]) => `${canonical(name, depth)}:${canonical(member, depth + 1)}`).join(",")}}`;
}

/** Reads JSON strictly. Throws a `SyntaxError` for what canonical JSON can't express. */
export function parse(text) {
  const parser = new Parser(text);
  const value = parser.value(0);
  parser.end();
  return value;
}

const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
const LITERALS = [["null", null], ["true", true], ["false", false]];

class Parser {
  #text;
  #at = 0;

  constructor(text) {
    this.#text = text;
  }

  value(depth) {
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

  end() {
    if (this.#next() !== undefined) throw this.#wrong("goes on after its value");
  }

  /** The next character that is no blank. */
  #next() {
    while (" \t\n\r".includes(this.#text[this.#at] ?? "x")) this.#at += 1;
    return this.#text[this.#at];
  }

  #take(character) {
    const isThere = this.#next() === character;
    if (isThere) this.#at += 1;
    return isThere;
  }

  #array(depth) {
    const items = [];
    this.#at += 1;
    if (this.#take("]")) return items;
    do items.push(this.value(depth + 1));
    while (this.#take(","));
    if (!this.#take("]")) throw this.#wrong("has an array that does not end");
    return items;
  }

  #object(depth) {
    const members = new Map();
    this.#at += 1;
    if (this.#take("}")) return {};
    do {
      const name = this.#next() === '"' ? this.#string() : undefined;
      if (name === undefined || !this.#take(":")) throw this.#wrong("has no name where one belongs");
      if (members.has(name)) throw this.#wrong("has an object with two members of one name");
      members.set(name, this.value(depth + 1));
    } while (this.#take(","));
    if (!this.#take("}")) throw this.#wrong("has an object that does not end");
    return Object.fromEntries(members);
  }

  #string() {
    const start = this.#at;
    let end = start;
    let escapes;
    do {
      end = this.#text.indexOf('"', end + 1);
      if (end < 0) throw this.#wrong("has a text that does not end");
      for (escapes = 0; this.#text[end - 1 - escapes] === "\\"; ) escapes += 1;
    } while (escapes % 2 === 1);
    this.#at = end + 1;
    return JSON.parse(this.#text.slice(start, end + 1));
  }

  #number() {
    NUMBER.lastIndex = this.#at;
    const literal = NUMBER.exec(this.#text)?.[0];
    if (literal === undefined) throw this.#wrong("has no value where one belongs");
    const value = Number(literal);
    if (decimal(literal) !== decimal(String(value))) {
      throw this.#wrong(`has a number with more digits than a double keeps: ${literal.slice(0, 64)}`);
    }
    this.#at += literal.length;
    return value;
  }

  #wrong(problem) {
    return new SyntaxError(`the JSON ${problem}, at character ${this.#at}`);
  }
}

/** One spelling for all literals of a number: its digits and the power of ten. */
function decimal(literal) {
  const [mantissa = "", exponent = "0"] = literal.toLowerCase().split("e");
  const [whole = "", fraction = ""] = mantissa.replace("-", "").split(".");
  const digits = (whole + fraction).replace(/^0+/, "");
  const shortest = digits.replace(/0+$/, "");
  if (shortest === "") return "0";
  const power = Number(exponent) - fraction.length + digits.length - shortest.length;
  return `${literal.startsWith("-") ? "-" : ""}${shortest}e${power}`;
}
