// Differences between two JSON values, such as two versions of a schema: each place with both sides.

/** Each place with its value before and after; `undefined` where there is none. The order of a list does not count. */
export function differences(before, after, place = "") {
  const isSame = JSON.stringify(before) === JSON.stringify(after);
  if (isSame) return [];
  if (Array.isArray(before) && Array.isArray(after)) return ofLists(before, after, place);
  if (!isObject(before) || !isObject(after)) return [{ place: place || "/", before, after }];
  const names = new Set([...Object.keys(before), ...Object.keys(after)]);
  const member = (value, name) => (Object.hasOwn(value, name) ? value[name] : undefined);
  return [...names].flatMap((name) => differences(member(before, name), member(after, name), `${place}/${name}`));
}

function ofLists(before, after, place) {
  const texts = (list) => new Set(list.map((item) => JSON.stringify(item)));
  const [old, present] = [texts(before), texts(after)];
  const gone = before.filter((item) => !present.has(JSON.stringify(item)));
  const come = after.filter((item) => !old.has(JSON.stringify(item)));
  return [...gone.map((item) => ({ place, before: item, after: undefined })), ...come.map((item) => ({ place, before: undefined, after: item }))];
}

function isObject(value) {
  return value !== null && typeof value === "object" && !Array.isArray(value);
}
