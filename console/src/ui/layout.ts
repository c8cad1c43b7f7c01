// The layout of a graph from the top down.
//
// Edges run through rows of their own between the rows of boxes, and their names stand there. So no name covers a box or another name.

import { visible } from "./text";

export const BOX_HEIGHT = 36;
/** Pixels from one row to the next, between two things in a row, and around all. */
const [ROW, GAP, MARGIN] = [46, 14, 12];
/** Times that each row is put in order and in place by its neighbours. */
const SWEEPS = 6;
const CHARACTERS_MAX = 28;

export interface Box {
  id: string | number;
  text: string;
  /** A class for its look. */
  kind?: string;
}

export interface Edge {
  from: Box["id"];
  to: Box["id"];
  text: string;
}

export interface Point {
  x: number;
  y: number;
}

export interface Cell extends Point {
  row: number;
  width: number;
  above: Cell[];
  below: Cell[];
}

/** A text of so many characters at most. */
export function cut(text: string, most = CHARACTERS_MAX): string {
  const characters = [...visible(text.slice(0, 4 * most))];
  return characters.length > most ? `${characters.slice(0, most - 1).join("")}…` : characters.join("");
}

/** About the pixels of a text; characters of East Asia are square. */
function widthOf(text: string): number {
  return [...cut(text)].reduce((sum, character) => sum + (character >= "\u1100" ? 14 : 7.5), 0);
}

/** The cell of each box, and the course of each edge between two of them. */
export function layout<B extends Box, E extends Edge>(boxes: B[], given: E[]) {
  const ids = new Set(boxes.map((box) => box.id));
  const edges = given.filter(({ from, to }) => from !== to && ids.has(from) && ids.has(to));
  const { depths, turned } = depthsOf(boxes, edges);
  const rows: Cell[][] = Array.from({ length: 2 * Math.max(...depths.values(), 0) + 1 }, () => []);
  const put = (row: number, width: number): Cell => {
    const cell = { row, width, x: 0, y: MARGIN + BOX_HEIGHT / 2 + row * ROW, above: [], below: [] };
    rows[row]?.push(cell);
    return cell;
  };
  const placed = boxes.map((box) => ({ box, cell: put(2 * (depths.get(box.id) ?? 0), widthOf(box.text) + 24) }));
  const cellOf = (id: Box["id"]) => placed.find(({ box }) => box.id === id)?.cell as Cell;
  const routed = edges.map((edge) => {
    const isUpward = turned.has(edge);
    const [top, foot] = [cellOf(isUpward ? edge.to : edge.from), cellOf(isUpward ? edge.from : edge.to)];
    const name = put(top.row + 1, widthOf(edge.text) + 16);
    const between = [name];
    for (let row = top.row + 2; row < foot.row; row += 1) between.push(put(row, GAP));
    let before = top;
    for (const cell of [...between, foot]) {
      before.below.push(cell);
      cell.above.push(before);
      before = cell;
    }
    return { edge, isUpward, name, top, between, foot };
  });
  arrange(rows);
  const all = rows.flat();
  const left = Math.min(...all.map((cell) => cell.x - cell.width / 2), 0);
  for (const cell of all) cell.x += MARGIN - left;
  const rim = (cell: Cell, side: number): Point => ({ x: cell.x, y: cell.y + (side * BOX_HEIGHT) / 2 });
  return {
    placed,
    courses: routed.map(({ top, between, foot, ...course }) => ({ ...course, start: rim(top, 1), between, end: rim(foot, -1) })),
    width: Math.max(...all.map((cell) => cell.x + cell.width / 2), 0) + MARGIN,
    height: 2 * MARGIN + BOX_HEIGHT + (rows.length - 1) * ROW,
  };
}

/** How many boxes stand above each one at least, and the edges that lead back up: they close a circle. */
function depthsOf(boxes: Box[], edges: Edge[]) {
  const isDone = new Map<Box["id"], boolean>();
  const turned = new Set<Edge>();
  const order: Box["id"][] = [];
  const walk = (id: Box["id"]) => {
    isDone.set(id, false);
    for (const edge of edges.filter(({ from }) => from === id)) {
      if (isDone.get(edge.to) === false) turned.add(edge);
      else if (!isDone.has(edge.to)) walk(edge.to);
    }
    isDone.set(id, true);
    order.unshift(id);
  };
  for (const { id } of boxes) if (!isDone.has(id)) walk(id);
  const downward = edges.map((edge) => (turned.has(edge) ? { from: edge.to, to: edge.from } : edge));
  const depths = new Map(order.map((id) => [id, 0]));
  for (const id of order) {
    for (const { from, to } of downward) {
      if (from === id) depths.set(to, Math.max(depths.get(to) ?? 0, (depths.get(id) ?? 0) + 1));
    }
  }
  return { depths, turned };
}

/** Puts the cells of each row in the order of their neighbours, and as near to them as the others allow. */
function arrange(rows: Cell[][]): void {
  for (const row of rows) for (const [index, cell] of row.entries()) cell.x = index * 100;
  for (let sweep = 0; sweep < SWEEPS; sweep += 1) {
    const isDown = sweep % 2 === 0;
    for (const row of isDown ? rows : rows.toReversed()) {
      for (const cell of row) {
        const near = isDown ? cell.above : cell.below;
        if (near.length > 0) cell.x = near.reduce((sum, other) => sum + other.x, 0) / near.length;
      }
      row.sort((left, right) => left.x - right.x);
      // The mean of two rows without overlaps, one pushed to the right and one to the left, has none either.
      const [toRight, toLeft] = [pushed(row, 1), pushed(row.toReversed(), -1).reverse()];
      for (const [index, cell] of row.entries()) cell.x = ((toRight[index] ?? 0) + (toLeft[index] ?? 0)) / 2;
    }
  }
}

function pushed(cells: Cell[], direction: 1 | -1): number[] {
  let free = -Infinity;
  return cells.map(({ x, width }) => {
    const middle = Math.max(direction * x, free + width / 2);
    free = middle + width / 2 + GAP;
    return direction * middle;
  });
}
