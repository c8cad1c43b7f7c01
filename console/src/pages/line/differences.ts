// Differences between two JSON values, such as two versions of a schema: each place with both sides.

import { isObject, writeExact } from "../../api/json";

/** `undefined` stands where a side has nothing. */
export interface Difference {
  place: string;
  before: unknown;
  after: unknown;
}

/** The order of a list does not count. */
export function differences(before: unknown, after: unknown, place = ""): Difference[] {
  if (writeExact(before) === writeExact(after)) return [];
  if (Array.isArray(before) && Array.isArray(after)) {
    const gone = without(before, after).map((item) => ({ place, before: item, after: undefined }));
    return [...gone, ...without(after, before).map((item) => ({ place, before: undefined, after: item }))];
  }
  if (!isObject(before) || !isObject(after)) return [{ place: place || "/", before, after }];
  const [old, present] = [new Map(Object.entries(before)), new Map(Object.entries(after))];
  return [...new Set([...old.keys(), ...present.keys()])].flatMap((name) =>
    differences(old.get(name), present.get(name), `${place}/${name}`),
  );
}

function without(items: unknown[], others: unknown[]): unknown[] {
  const texts = new Set(others.map((item) => writeExact(item)));
  return items.filter((item) => !texts.has(writeExact(item)));
}
