import { afterEach, expect, test, vi } from "vitest";
import { Verbatim } from "../api/json";
import { bytes, count, dayTime, duration, momentOf, shell, zone } from "./format";
import { visible } from "./text";

afterEach(() => {
  vi.unstubAllGlobals();
  vi.unstubAllEnvs();
});

test("figures are exact or have their unit", () => {
  expect(count(new Verbatim("18446744073709551615"))).toBe("18,446,744,073,709,551,615");
  expect([bytes(0), bytes(1_536), bytes(5 * 2 ** 30)]).toEqual(["0 B", "1.5 KiB", "5 GiB"]);
  expect([duration(0), duration(61), duration(90_000)]).toEqual(["0 s", "1 min 1 s", "1 d 1 h"]);
});

test("times and fields are in the zone that the address chooses", () => {
  vi.stubEnv("TZ", "Asia/Kolkata");
  const noon = new Date("2026-01-30T12:00:00Z");
  vi.stubGlobal("location", { hash: "#/events" });
  expect([dayTime(noon), zone(noon), momentOf("2026-01-30T17:30")]).toEqual(["2026-01-30 17:30:00", "UTC+05:30", noon]);
  vi.stubGlobal("location", { hash: "#/events?zone=utc" });
  expect([dayTime(noon), zone(noon), momentOf("2026-01-30T12:00")]).toEqual(["2026-01-30 12:00:00", "UTC+00:00", noon]);
});

test("a hostile name stays one word of a command", () => {
  expect(shell`bowline agent show ${"a'; rm -rf $HOME"} ${"echo"}`).toBe("bowline agent show 'a'\\''; rm -rf $HOME' echo");
});

test("characters that deceive are named, and other languages stay as they are", () => {
  expect(visible("\u202egnp\u0000\n")).toBe("⟨202e⟩gnp⟨0000⟩\n");
  expect(visible("p\u0430ypal.com")).toBe("p⟨0430⟩ypal.com");
  expect(visible("größe Привет 注文")).toBe("größe Привет 注文");
});
