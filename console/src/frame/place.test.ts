import { afterEach, expect, test, vi } from "vitest";
import { address } from "../api/client";
import { here, place, rangeOf } from "./place";

afterEach(() => {
  vi.unstubAllGlobals();
  vi.unstubAllEnvs();
});

test("an address holds any filter, and hands zone and range on", () => {
  vi.stubGlobal("location", { hash: "#/home?zone=utc&cursor=5" });
  vi.stubGlobal("location", { hash: place("events", { entity_id: "a?b&c=#", before: 0, until: undefined }) });
  expect(here()).toEqual({ name: "events", parameters: { zone: "utc", entity_id: "a?b&c=#", before: "0" } });
});

test("yesterday is the day before in the chosen zone, also when the clocks change", () => {
  vi.stubEnv("TZ", "Europe/Berlin");
  vi.stubGlobal("location", { hash: "" });
  const range = rangeOf({ range: "yesterday" }, Date.parse("2026-03-30T10:00:00Z"));
  expect(range).toMatchObject({ since: Date.parse("2026-03-28T23:00:00Z"), until: Date.parse("2026-03-29T22:00:00Z") });
});

test("requests stay below the proxy's path and on their route", () => {
  vi.stubGlobal("location", { href: "https://ops.example/a/b/console#/home" });
  expect(address("deliveries/{id}", { id: "../x", limit: 0 }).href).toBe(
    "https://ops.example/a/b/api/v1/deliveries/..%2Fx?limit=0",
  );
  expect(address("approvals/audit").pathname).toBe("/a/b/approvals/api/v1/audit");
  expect(() => address("deliveries/{id}", { id: ".." })).toThrow("missing the parameter id");
});
