// Tabs that stay open: they share one connection, never move under a reader, outlive their node, and do not grow.

import type { Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Browser, button, memoryOf, newest, open, openBrowser, signIn, told } from "./browser";
import { proxy, until } from "./neighbours";
import { type Node, startNode } from "./site";

/** Hours of a fake clock that pass; `cargo xtask soak` asks for a day. */
const HOURS = process.env.BOWLINE_SOAK_SECS ? 24 : 0.1;
/** The fake clock jumps so far at a time, which makes every timer of the page due. */
const JUMP_MS = 50_000;

let node: Node;
let browser: Browser;
let page: Page;
let front: Awaited<ReturnType<typeof proxy>>;
let head = 0;

async function grow(count: number): Promise<number> {
  await node.append(Array.from({ length: count }, () => ({})));
  head += count;
  return head;
}

beforeAll(async () => {
  [node, browser] = await Promise.all([startNode(), openBrowser()]);
  ({ page } = browser);
  front = await proxy(node.url, "/");
  await grow(1_200);
  await signIn(page, front.url, `events?${node.ofStream}`);
});
afterEach(() => expect(browser.faults.splice(0)).toEqual([]));
afterAll(async () => {
  await browser?.close();
  front?.stop();
  node?.stop();
});

test("a reader scrolls to any row; new events wait behind a button; Back finds the same rows", async () => {
  const row = page.getByRole("link", { name: "300", exact: true });
  await page.locator(".events").evaluate((frame) => frame.scrollTo(0, 36 * 895));
  await row.waitFor();
  const place = await row.boundingBox();
  expect(await page.locator("tbody tr").count()).toBeLessThan(50);
  await grow(3);
  await button(page, "3 new").waitFor();
  expect(await row.boundingBox()).toEqual(place);
  await row.click();
  await told(page, "Timeline");
  await page.goBack();
  await button(page, "3 new").waitFor();
  await row.waitFor();
  expect(await row.boundingBox()).toEqual(place);
  await button(page, "3 new").click();
  await newest(page, head);
});

test("seven tabs share one connection, also on two streams and after its holder has left", async () => {
  const other = { ...node.stream, store_id: crypto.randomUUID() };
  await node.append([{}], other);
  const tabs: Page[] = [];
  for (const stream of [...Array(5).fill(node.stream), other]) {
    const tab = await browser.context.newPage();
    await tab.goto(`${front.url}/console#/events?${new URLSearchParams(stream)}`);
    await told(tab, /^live$/);
    tabs.push(tab);
  }
  const allFollow = async (followers: Page[], otherHead: number) => {
    await Promise.all([grow(2), node.append([{}], other)]);
    for (const tab of followers) await newest(tab, tab === tabs.at(-1) ? otherHead : head);
    await until("one event stream is open", () => front.state.streams === 1);
  };
  await allFollow([page, ...tabs], 2);
  await open(page, "streams");
  await allFollow(tabs, 3);
  for (const tab of tabs) await tab.close();
});

test("a page that lost its node says so, keeps its rows, and catches up", async () => {
  await open(page, `events?${node.ofStream}`);
  await told(page, /^live$/);
  front.state.isDown = true;
  front.cut();
  await told(page, "The node has been unreachable since");
  const kept = head;
  await grow(5);
  await newest(page, kept);
  front.state.isDown = false;
  await newest(page, head);
  await page.locator(".lost-node").waitFor({ state: "detached" });
});

test("on a slow network the page says that it loads, and an error is no empty list", async () => {
  const devTools = await browser.context.newCDPSession(page);
  await devTools.send("Network.enable");
  await devTools.send("Network.setCacheDisabled", { cacheDisabled: true });
  await devTools.send("Network.emulateNetworkConditions", {
    offline: false,
    latency: 400,
    downloadThroughput: 100_000,
    uploadThroughput: 50_000,
  });
  await page.reload();
  await newest(page, head);
  await devTools.detach();
  const held = new Promise<() => Promise<void>>((resolve) => {
    void page.route(/dead-letters/, (route) =>
      resolve(() => route.fulfill({ status: 500, json: { error: { code: "INTERNAL_ERROR", message: "no disk" } } })),
    );
  });
  await page.getByRole("link", { name: "Dead letters" }).click();
  const fail = await held;
  await page.locator("main[aria-busy] .events").waitFor();
  await fail();
  await told(page, "INTERNAL_ERROR");
  expect(await page.getByText("No dead letters found").count()).toBe(0);
  await page.unrouteAll();
});

/** Lets time pass until the page asks for its figures; it sets its timer only after the last answer. */
async function nextPoll(): Promise<void> {
  const asked = page.waitForResponse(/health\/findings/).then(() => true);
  do await page.clock.fastForward(JUMP_MS);
  while (!(await Promise.race([asked, new Promise((next) => setTimeout(next, 100))])));
}

async function nextEvents(): Promise<void> {
  await page.clock.fastForward(JUMP_MS);
  await newest(page, await grow(20));
}

test("a tab that stays open does not grow", { timeout: 240_000 + HOURS * 300_000 }, async () => {
  await page.clock.install();
  await page.reload();
  await page.mouse.move(0, 0);
  const jumps = Math.ceil((HOURS * 3_600_000) / JUMP_MS / 2);
  for (const place of ["home", `events?${node.ofStream}`]) {
    await open(page, place);
    const pass = async (times: number) => {
      for (let jump = 0; jump < times; jump += 1) {
        await (place === "home" ? nextPoll() : nextEvents());
      }
    };
    // The first rounds compile the code and fill the list.
    await pass(Math.ceil(jumps / 6));
    const before = await memoryOf(page);
    await pass(jumps);
    const after = await memoryOf(page);
    console.log(`${place.split("?")[0]}, ${HOURS / 2} hours:`, before, after);
    expect(after.heapBytes - before.heapBytes).toBeLessThan(2_000_000);
    expect(after.nodes - before.nodes).toBeLessThan(100);
    expect(after.listeners - before.listeners).toBeLessThan(20);
  }
});
