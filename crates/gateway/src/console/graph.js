// Graphs of states and steps, drawn from the top down: cascades of failures, and workflows that are edited.
//
// Ways run through rows of their own between the rows of boxes, and their names stand there. So no name covers a box or another name.

import { svg } from "./dom.js";
import { cut, drawing, head, widthOf } from "./drawing.js";

const CHARACTERS_MAX = 28;
/** Pixels from one row to the next, between two things in a row, and around all. */
const ROW = 46;
const GAP = 14;
const MARGIN = 12;
const BOX_HEIGHT = 36;
const NAME_HEIGHT = 24;
/** Times that each row is put in order and in place by its neighbours. */
const SWEEPS = 6;

/**
 * `boxes` have an `id`, a `text` and perhaps a `kind` for their look; `ways` have `from`, `to`, and perhaps `text` and `kind`.
 * With `onchoose` each is a button that hands itself over; `chosen` is the one that is pressed. `onjoin` hears of two boxes that the
 * mouse has joined.
 */
export function graph({ label, boxes, ways, chosen, onchoose, onjoin }) {
  const { places, courses, width, height } = layout(boxes, ways.filter((way) => way.from !== way.to));
  let held;
  const joining = (box) => onjoin && {
    onpointerdown: ({ pointerType }) => {
      held = pointerType === "mouse" ? box : undefined;
    },
    onpointerup: () => {
      if (held !== undefined && held !== box) onjoin(held, box);
      held = undefined;
    },
  };
  const part = (one, name, place, size, more) => {
    const text = cut(one.text ?? "", CHARACTERS_MAX);
    const shape = svg("rect", { x: place.x - place.width / 2, y: place.y - size / 2, width: place.width, height: size, rx: 6 });
    const words = svg("text", { x: place.x, y: place.y + 5, "text-anchor": "middle" }, text);
    return svg("g", { class: `${name} ${one.kind ?? ""}`, ...pressable(one, chosen, onchoose), ...more }, shape, words);
  };
  return drawing(
    { label, width, height, isUsed: onchoose !== undefined },
    courses.map(({ way, points, isUpward }) => line(way, points, isUpward)),
    courses.filter(({ way }) => way.text).map(({ way, name }) => part(way, "way", name, NAME_HEIGHT)),
    boxes.map((box) => part(box, "box", places.get(box.id), BOX_HEIGHT, joining(box))),
  );
}

function pressable(one, chosen, onchoose) {
  if (onchoose === undefined) return {};
  const press = (event) => {
    if (event.type === "keydown" && event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    onchoose(one);
  };
  const told = { "aria-pressed": String(one === chosen), "aria-label": one.text || "without a name" };
  return { role: "button", tabindex: 0, ...told, onclick: press, onkeydown: press };
}

/** The line of a way through its points, which are from the top down, with the head at its end. */
function line(way, points, isUpward) {
  const path = points.slice(1).map((point, at) => {
    const middle = (points[at].y + point.y) / 2;
    return `C${points[at].x} ${middle} ${point.x} ${middle} ${point.x} ${point.y}`;
  });
  const end = isUpward ? points[0] : points.at(-1);
  const first = points[0];
  return svg("g", { class: `line ${way.kind ?? ""}` },
    svg("path", { d: `M${first.x} ${first.y}${path.join("")}` }), head(end.x, end.y, isUpward ? "up" : "down"));
}

/** Where each box stands, and the course of each way. Boxes have even rows, and ways run through the rows between them. */
function layout(boxes, ways) {
  const { depths, turned } = depthsOf(boxes, ways);
  const rows = Array.from({ length: 2 * Math.max(...depths.values(), 0) + 1 }, () => []);
  const put = (row, width) => {
    const place = { row, width, x: 0, y: MARGIN + BOX_HEIGHT / 2 + row * ROW, above: [], below: [] };
    rows[row].push(place);
    return place;
  };
  const places = new Map(boxes.map((box) => [box.id, put(2 * depths.get(box.id),
    widthOf(cut(box.text ?? "", CHARACTERS_MAX)) + 24)]));
  const courses = ways.map((way) => {
    const isUpward = turned.has(way);
    const [top, foot] = [places.get(isUpward ? way.to : way.from), places.get(isUpward ? way.from : way.to)];
    const width = way.text ? widthOf(cut(way.text, CHARACTERS_MAX)) + 16 : GAP;
    const stops = [top];
    for (let row = top.row + 1; row < foot.row; row += 1) stops.push(put(row, row === top.row + 1 ? width : GAP));
    stops.push(foot);
    stops.slice(1).forEach((stop, at) => {
      stops[at].below.push(stop);
      stop.above.push(stops[at]);
    });
    return { way, isUpward, stops, name: stops[1] };
  });
  arrange(rows);
  const all = rows.flat();
  const left = Math.min(...all.map((place) => place.x - place.width / 2), 0);
  for (const place of all) place.x += MARGIN - left;
  const edge = (place, side) => ({ x: place.x, y: place.y + (side * BOX_HEIGHT) / 2 });
  return {
    places,
    courses: courses.map(({ stops, ...course }) => ({ ...course,
      points: [edge(stops[0], 1), ...stops.slice(1, -1), edge(stops.at(-1), -1)] })),
    width: Math.max(...all.map((place) => place.x + place.width / 2), 0) + MARGIN,
    height: 2 * MARGIN + BOX_HEIGHT + (rows.length - 1) * ROW,
  };
}

/** How many boxes stand above each one at least, and the ways that lead back up: they close a circle. */
function depthsOf(boxes, ways) {
  const leaving = new Map(boxes.map((box) => [box.id, []]));
  for (const way of ways) leaving.get(way.from).push(way);
  const [seen, turned, order] = [new Map(), new Set(), []];
  const walk = (id) => {
    seen.set(id, "under way");
    for (const way of leaving.get(id)) {
      if (seen.get(way.to) === "under way") turned.add(way);
      else if (!seen.has(way.to)) walk(way.to);
    }
    seen.set(id, "done");
    order.unshift(id);
  };
  for (const { id } of boxes) if (!seen.has(id)) walk(id);
  const depths = new Map(order.map((id) => [id, 0]));
  for (const id of order) {
    for (const { from, to } of ways.map((way) => (turned.has(way) ? { from: way.to, to: way.from } : way))) {
      if (from === id) depths.set(to, Math.max(depths.get(to), depths.get(id) + 1));
    }
  }
  return { depths, turned };
}

/** Puts the places of each row in the order of their neighbours, and as near to them as the others allow. */
function arrange(rows) {
  const mean = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;
  for (const row of rows) row.forEach((place, at) => Object.assign(place, { x: at * 100 }));
  for (let sweep = 0; sweep < SWEEPS; sweep += 1) {
    const isDown = sweep % 2 === 0;
    for (const row of isDown ? rows : rows.toReversed()) {
      const wanted = new Map(row.map((place) => {
        const near = isDown ? place.above : place.below;
        return [place, near.length > 0 ? mean(near.map((other) => other.x)) : place.x];
      }));
      row.sort((left, right) => wanted.get(left) - wanted.get(right));
      spread(row, wanted);
    }
  }
}

/** The mean of two rows without overlaps, one pushed to the right and one to the left, has none either. */
function spread(row, wanted) {
  const apart = (left, right) => (left.width + right.width) / 2 + GAP;
  const [fromLeft, fromRight] = [[], []];
  row.forEach((place, at) => {
    fromLeft[at] = at === 0 ? wanted.get(place) : Math.max(wanted.get(place), fromLeft[at - 1] + apart(row[at - 1], place));
  });
  for (let at = row.length - 1; at >= 0; at -= 1) {
    const own = wanted.get(row[at]);
    fromRight[at] = at === row.length - 1 ? own : Math.min(own, fromRight[at + 1] - apart(row[at], row[at + 1]));
  }
  row.forEach((place, at) => Object.assign(place, { x: (fromLeft[at] + fromRight[at]) / 2 }));
}
