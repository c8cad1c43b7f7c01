// JSON, the form of everything that leaves or enters a contract. There are no floats: a number is a whole number, and may be given as
// a text. Reading is strict: an unknown or repeated field ends the call, and so does a value of another type.

import { ensure, fail } from "./failure";

/** Lists and objects around a value. */
const DEPTH_MAX: i32 = 16;

export const enum Kind {
  Null,
  Bool,
  Number,
  Text,
  List,
  Object,
}

/** A value that was read. */
export class Json {
  /** The digits of a number, the content of a text, `true` or `false`. */
  text: string = "";
  /** Of a list, or of an object in the order of `names`. */
  items: Json[] = [];
  names: string[] = [];

  constructor(public kind: Kind) {}

  /** Reads a text that is one value. */
  static parse(text: string): Json {
    const reader = new Reader(text);
    const value = reader.value(DEPTH_MAX);
    reader.end();
    return value;
  }

  /** The value of a field, or null. */
  get(name: string): Json | null {
    const place = this.names.indexOf(name);
    return place < 0 || this.items[place].kind == Kind.Null ? null : this.items[place];
  }

  /** The value of a field that must be there. */
  field(name: string): Json {
    const value = this.get(name);
    if (value === null) {
      fail("`" + name + "` is missing");
      return this;
    }
    return value;
  }

  /** A whole number from 0 to 2^64 - 1. */
  toU64(): u64 {
    const isNumber = this.kind == Kind.Number || (this.kind == Kind.Text && isWholeNumber(this.text));
    ensure(isNumber && this.text.charCodeAt(0) != 0x2d, "`" + this.text + "` must be a whole number from 0 on");
    let number: u64 = 0;
    for (let at = 0; at < this.text.length; at++) {
      const digit = <u64>(this.text.charCodeAt(at) - 0x30);
      ensure(number <= (u64.MAX_VALUE - digit) / 10, "`" + this.text + "` is too large a number");
      number = number * 10 + digit;
    }
    return number;
  }

  toText(): string {
    ensure(this.kind == Kind.Text, "a text is expected");
    return this.text;
  }

  toBool(): bool {
    ensure(this.kind == Kind.Bool, "true or false is expected");
    return this.text == "true";
  }
}

function isWholeNumber(text: string): bool {
  const start = text.startsWith("-") ? 1 : 0;
  if (text.length == start || (text.length > start + 1 && text.charCodeAt(start) == 0x30)) return false;
  for (let at = start; at < text.length; at++) {
    const code = text.charCodeAt(at);
    if (code < 0x30 || code > 0x39) return false;
  }
  return true;
}

/** Reads one value after the other, in the order of the text. */
class Reader {
  position: i32 = 0;

  constructor(public text: string) {}

  refuse(problem: string): void {
    fail(problem + " at character " + this.position.toString());
  }

  /** The next character; -1 at the end. */
  peek(): i32 {
    return this.position < this.text.length ? this.text.charCodeAt(this.position) : -1;
  }

  skipSpace(): void {
    for (let code = this.peek(); code == 0x20 || (code >= 0x09 && code <= 0x0d && code != 0x0b && code != 0x0c); ) {
      this.position += 1;
      code = this.peek();
    }
  }

  /** Takes this character, with the space before it, if it is next. */
  take(code: i32): bool {
    this.skipSpace();
    if (this.peek() != code) return false;
    this.position += 1;
    return true;
  }

  end(): void {
    this.skipSpace();
    if (this.peek() >= 0) this.refuse("something behind the value");
  }

  value(depth: i32): Json {
    if (depth < 0) this.refuse("too many lists and objects in one another");
    if (this.take(0x22)) return this.string();
    if (this.take(0x5b)) return this.parts(new Json(Kind.List), 0x5d, depth);
    if (this.take(0x7b)) return this.parts(new Json(Kind.Object), 0x7d, depth);
    return this.word();
  }

  parts(whole: Json, close: i32, depth: i32): Json {
    if (this.take(close)) return whole;
    do {
      if (whole.kind == Kind.Object) {
        if (!this.take(0x22)) this.refuse("no name of a field");
        const name = this.string().text;
        ensure(!whole.names.includes(name), "`" + name + "` is there twice");
        whole.names.push(name);
        if (!this.take(0x3a)) this.refuse("no colon behind a field's name");
      }
      whole.items.push(this.value(depth - 1));
    } while (this.take(0x2c));
    if (!this.take(close)) this.refuse("neither a comma nor the end of a list or an object");
    return whole;
  }

  /** A number, `true`, `false` or `null`. */
  word(): Json {
    const start = this.position;
    for (let code = this.peek(); code > 0x20 && code != 0x2c && code != 0x5d && code != 0x7d; code = this.peek()) {
      this.position += 1;
    }
    const word = this.text.substring(start, this.position);
    let kind = Kind.Null;
    if (word == "true" || word == "false") kind = Kind.Bool;
    else if (isWholeNumber(word)) kind = Kind.Number;
    else if (word != "null") {
      this.position = start;
      this.refuse("neither a value nor a whole number");
    }
    const value = new Json(kind);
    value.text = word;
    return value;
  }

  /** The rest of a text whose first quote has been taken. */
  string(): Json {
    const value = new Json(Kind.Text);
    let start = this.position;
    for (let code = this.peek(); code != 0x22; code = this.peek()) {
      if (code < 0x20) this.refuse("a text without its end");
      if (code == 0x5c) {
        value.text += this.text.substring(start, this.position);
        value.text += this.escape();
        start = this.position;
      } else {
        this.position += 1;
      }
    }
    value.text += this.text.substring(start, this.position);
    this.position += 1;
    return value;
  }

  escape(): string {
    const code = this.position + 1 < this.text.length ? this.text.charCodeAt(this.position + 1) : -1;
    this.position += 2;
    const plain = "\"\\/bfnrt".indexOf(String.fromCharCode(code));
    if (code == 0x75) return this.unicode();
    if (plain < 0) this.refuse("an unknown escape");
    return "\"\\/\b\f\n\r\t".charAt(plain);
  }

  /** Four hex digits, or twice four for a surrogate pair. */
  unicode(): string {
    const first = this.fourDigits();
    if (first < 0xd800 || first > 0xdfff) return String.fromCharCode(first);
    const isPair = this.text.substr(this.position, 2) == "\\u";
    this.position += 2;
    const second = isPair ? this.fourDigits() : 0;
    if (first > 0xdbff || second < 0xdc00 || second > 0xdfff) this.refuse("half of a surrogate pair");
    return String.fromCharCode(first, second);
  }

  fourDigits(): i32 {
    let code = 0;
    for (let count = 0; count < 4; count++) {
      // Letters in either case are 0x20 apart.
      const letter = (this.peek() | 0x20) - 0x61;
      const digit = this.peek() - 0x30;
      if ((digit < 0 || digit > 9) && (letter < 0 || letter > 5)) this.refuse("no four hex digits");
      code = (code << 4) | (digit <= 9 ? digit : letter + 10);
      this.position += 1;
    }
    return code;
  }
}

/** A text with its quotes and escapes. */
export function quote(text: string): string {
  let quoted = "\"";
  let start = 0;
  for (let at = 0; at < text.length; at++) {
    const code = text.charCodeAt(at);
    if (code >= 0x20 && code != 0x22 && code != 0x5c) continue;
    quoted += text.substring(start, at);
    quoted += code < 0x20 ? "\\u" + code.toString(16).padStart(4, "0") : "\\" + text.charAt(at);
    start = at + 1;
  }
  return quoted + text.substring(start) + "\"";
}

/** Writes an object field by field. */
export class ObjectWriter {
  private text: string = "{";

  /** Adds a field whose value is JSON already. */
  json(name: string, value: string): ObjectWriter {
    this.text += (this.text.length > 1 ? "," : "") + quote(name) + ":" + value;
    return this;
  }

  u64(name: string, value: u64): ObjectWriter {
    return this.json(name, value.toString());
  }

  string(name: string, value: string): ObjectWriter {
    return this.json(name, quote(value));
  }

  bool(name: string, value: bool): ObjectWriter {
    return this.json(name, value ? "true" : "false");
  }

  toString(): string {
    return this.text + "}";
  }
}
