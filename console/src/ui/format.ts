// Numbers and times as people read them. Tables, axes and legends all use the one formatter of times here.

const WHOLE = new Intl.NumberFormat("en");

/** A whole number of any size: one that a double would round comes as a text or a `Verbatim`. */
export function count(value: unknown): string {
  const text = String(value ?? 0);
  return WHOLE.format(/^-?\d+$/.test(text) ? BigInt(text) : Number(text));
}

/** A number with the words for one and for several. */
export function some(number: number, one: string, several: string): string {
  return `${count(number)} ${number === 1 ? one : several}`;
}

export function rounded(value: number): string {
  return WHOLE.format(Number(value.toFixed(value >= 100 ? 0 : value >= 10 ? 1 : 2)));
}

export function millis(value: number): string {
  return `${rounded(value)} ms`;
}

export function bytes(number: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(number, 1)) / 10), units.length - 1);
  const value = number / 1_024 ** power;
  return `${WHOLE.format(Number(value.toFixed(value < 10 ? 1 : 0)))} ${units[power]}`;
}

/** The two largest units of a time span. */
export function duration(seconds: number): string {
  const whole = Math.floor(seconds);
  const parts = [
    `${Math.floor(whole / 86_400)} d`,
    `${Math.floor(whole / 3_600) % 24} h`,
    `${Math.floor(whole / 60) % 60} min`,
    `${whole % 60} s`,
  ];
  const first = parts.findIndex((part) => !part.startsWith("0"));
  return first < 0 ? "0 s" : parts.slice(first, first + 2).join(" ");
}

/** Whether the address asks for times in UTC instead of local ones. */
export function isUtc(): boolean {
  return /[?&]zone=utc(&|$)/.test(location.hash);
}

function offsetMinutes(date: Date): number {
  return isUtc() ? 0 : -date.getTimezoneOffset();
}

/** `2026-01-30 13:05:09` in the chosen zone. */
export function dayTime(date: Date): string {
  return new Date(date.getTime() + offsetMinutes(date) * 60_000).toISOString().slice(0, 19).replace("T", " ");
}

/** The chosen zone at a moment, as `UTC+01:00`. */
export function zone(date = new Date()): string {
  const minutes = offsetMinutes(date);
  return `UTC${minutes < 0 ? "−" : "+"}${new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16)}`;
}

/** The moment that a field for date and time has, which is in the chosen zone. */
export function momentOf(written: string): Date {
  return new Date(isUtc() ? `${written}Z` : written);
}

/** A word for a shell. */
export function quoted(text: unknown): string {
  const word = String(text);
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/** A command line in which each value is one word, whatever it contains. */
export function shell(parts: TemplateStringsArray, ...values: unknown[]): string {
  return String.raw({ raw: parts }, ...values.map(quoted));
}
