// The texts with which a reviewer compares two versions of a request.

import { expect, test } from "vitest";
import { fieldTexts } from "./Card";

const row = (depth: number, label: string, value: string) => ({
  depth,
  label: [{ kind: "text" as const, text: label }],
  value: [{ kind: "text" as const, text: value }],
  isUnsent: false,
});

test("nested rows belong to their field", () => {
  const fields = [row(0, "paths", "(2 items)"), row(1, "#1", '"a"'), row(1, "#2", '"b"'), row(0, "count", "1")];
  expect([...fieldTexts({ warnings: [], fields })]).toEqual([
    ["paths", '(2 items)\n  #1: "a"\n  #2: "b"'],
    ["count", "1"],
  ]);
});
