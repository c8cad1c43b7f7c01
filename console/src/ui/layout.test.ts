import { expect, test } from "vitest";
import { layout } from "./layout";

test("no box or name covers another, and an edge that closes a circle leads up", () => {
  const boxes = ["Draft", "Pending with a long name", "Approved", "Rejected", "Alone"].map((text, id) => ({ id, text }));
  const pairs = [
    [0, 1],
    [1, 2],
    [1, 3],
    [3, 0],
    [0, 2],
    [2, 2],
    [2, 99],
  ] as const;
  const { placed, courses, width } = layout(
    boxes,
    pairs.map(([from, to]) => ({ from, to, text: `from ${from} to ${to}` })),
  );
  expect(courses.map(({ isUpward }) => isUpward)).toEqual([false, false, false, true, false]);
  const cells = [...placed.map(({ cell }) => cell), ...courses.map(({ name }) => name)];
  for (const cell of cells) {
    expect(cell.x - cell.width / 2 >= 0 && cell.x + cell.width / 2 <= width).toBe(true);
    const covered = cells.filter(
      (other) => other.row === cell.row && Math.abs(other.x - cell.x) < (other.width + cell.width) / 2,
    );
    expect(covered).toHaveLength(1);
  }
});
