// Stored numbers survive a form, and invalid ones are found in a draft.

import { expect, test } from "vitest";
import { findInvalid, inputText, numberOf, readNumber } from "./numbers";

test("every stored number reads back as itself", () => {
  for (let exponent = -12; exponent < 12; exponent += 1)
    for (const digits of [0, 1, -1125, 9999, 1250]) {
      const value = Number(`${digits}e${exponent}`);
      expect(readNumber(inputText(value))).toBe(value);
    }
});

test("a draft keeps invalid text as it was typed", () => {
  expect(inputText(findInvalid({ fields: [{ min: null, max: numberOf("1.250") }] }))).toBe("1.250");
  expect(findInvalid({ fields: [{ max: numberOf("1.250,00") }] })).toBeUndefined();
});
