// JSON, the form of messages and of values under keys.
//
// The host has checked each message, so reading never fails: a value is a part of its text, which is looked for when
// somebody asks for it. What is not there is null, and what has another type is what the reader names instead. There
// are no floats: a number with a fraction can be passed on, and not be read.

/** A value, as it stands in its text. */
export class Json {
  constructor(public text: string) {}

  /** The value of an object's field, or null. If the field is there twice, the last one counts. */
  get(name: string): Json | null {
    const fields = this.fields();
    for (let at = fields.length - 2; at >= 0; at -= 2) {
      if (fields[at].toText() == name) return fields[at + 1].text == "null" ? null : fields[at + 1];
    }
    return null;
  }

  /** The items of a list; none if it is something else. */
  items(): Json[] {
    return partsOf(this.text, "[");
  }

  /** The names and values of an object in turn; none if it is something else. */
  fields(): Json[] {
    return partsOf(this.text, "{");
  }

  /** A text without its quotes and escapes. */
  toText(otherwise: string = ""): string {
    return this.text.startsWith("\"") ? unescaped(this.text.substring(1, this.text.length - 1)) : otherwise;
  }

  /** An integer, or `otherwise` if it does not fit an i64. It may be given as a text. */
  toI64(otherwise: i64 = 0): i64 {
    const digits = this.toText(this.text);
    const start = digits.startsWith("-") ? 1 : 0;
    if (digits.length == start) return otherwise;
    // The smallest i64 has a magnitude one greater than the largest.
    const limit = <u64>i64.MAX_VALUE + <u64>start;
    let number: u64 = 0;
    for (let at = start; at < digits.length; at++) {
      const digit = digits.charCodeAt(at) - 0x30;
      if (digit < 0 || digit > 9 || number > (limit - <u64>digit) / 10) return otherwise;
      number = number * 10 + <u64>digit;
    }
    return start == 1 ? -<i64>number : <i64>number;
  }

  /** Whether the value is `true`. */
  toBool(): bool {
    return this.text == "true";
  }
}

function partsOf(text: string, open: string): Json[] {
  const parts: Json[] = [];
  if (!text.startsWith(open)) return parts;
  let start = nextPart(text, 1);
  for (let end = endOfValue(text, start); end > start; end = endOfValue(text, start)) {
    parts.push(new Json(text.substring(start, end)));
    start = nextPart(text, end);
  }
  return parts;
}

/** Whether a character is space, a comma or a colon. */
function isBetween(code: i32): bool {
  return code == 0x20 || code == 0x09 || code == 0x0a || code == 0x0d || code == 0x2c || code == 0x3a;
}

function nextPart(text: string, from: i32): i32 {
  let at = from;
  while (at < text.length && isBetween(text.charCodeAt(at))) at++;
  return at;
}

/** The end of the value that begins here; the same place at the end of a list or an object. */
function endOfValue(text: string, start: i32): i32 {
  let depth = 0;
  let at = start;
  while (at < text.length) {
    const code = text.charCodeAt(at);
    const isOpen = code == 0x5b || code == 0x7b;
    const isClose = code == 0x5d || code == 0x7d;
    if (depth == 0 && (isClose || isBetween(code))) return at;
    at = code == 0x22 ? endOfText(text, at + 1) : at + 1;
    if (isOpen) depth++;
    if (isClose) depth--;
    if (depth == 0 && (isClose || code == 0x22)) return at;
  }
  return at;
}

/** The place behind the quote that ends a text. */
function endOfText(text: string, from: i32): i32 {
  let at = from;
  while (at < text.length) {
    const code = text.charCodeAt(at);
    if (code == 0x22) return at + 1;
    at += code == 0x5c ? 2 : 1;
  }
  return text.length;
}

function unescaped(text: string): string {
  let plain = "";
  let start = 0;
  for (let at = text.indexOf("\\"); at >= 0; at = text.indexOf("\\", start)) {
    plain += text.substring(start, at);
    const code = text.charCodeAt(at + 1);
    if (code == 0x75) {
      // Both halves of a surrogate pair come in turn.
      plain += String.fromCharCode(unitAt(text, at + 2));
      start = at + 6;
    } else {
      plain += "\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(String.fromCharCode(code)));
      start = at + 2;
    }
  }
  return plain + text.substring(start);
}

/** The number that four hex digits are. */
function unitAt(text: string, from: i32): i32 {
  let unit = 0;
  for (let at = from; at < from + 4; at++) {
    const code = text.charCodeAt(at);
    // Letters in either case are 0x20 apart.
    unit = (unit << 4) | (code <= 0x39 ? code - 0x30 : (code | 0x20) - 0x61 + 10);
  }
  return unit & 0xffff;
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

  i64(name: string, value: i64): ObjectWriter {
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
