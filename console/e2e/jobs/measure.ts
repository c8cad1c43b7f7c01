// Measures the console on loopback: its first view, its frames under 1,000 events a second, scrolling through 100,000 rows, memory,
// and the story list at two sizes.

import type { Page } from "playwright-core";
import { memoryOf, newest, open, openBrowser, signIn, told } from "../browser";
import { startNode } from "../site";
import measureStories from "./stories";

const [EVENTS, RATE, SECS, LOADS] = [100_000, 1_000, 5, 5];

/** Frames a second, and the longest time between two; with `pixels` each frame scrolls the list so far. */
function frames(page: Page, pixels = 0): Promise<string> {
  const count = async ([secs, step]: [number, number]) => {
    const times: number[] = [];
    while ((times.at(-1) ?? 0) - (times[0] ?? 0) < secs * 1_000) {
      times.push(await new Promise(requestAnimationFrame));
      if (step > 0) document.querySelector(".events")?.scrollBy(0, step);
    }
    const longest = Math.max(...times.map((time, at) => time - (times[at - 1] ?? time)));
    return `${((times.length - 1) / secs).toFixed(1)} frames/s, the longest ${longest.toFixed(0)} ms`;
  };
  return page.evaluate(count, [SECS, pixels] as [number, number]);
}

/** Milliseconds from the request for the page, with an empty cache, to the frame behind its heading. */
async function firstViews(page: Page): Promise<number[]> {
  const devTools = await page.context().newCDPSession(page);
  await page.addInitScript(() => {
    const shown = new Promise((resolve) => {
      const look = () =>
        document.querySelector("h1") ? requestAnimationFrame(() => resolve(performance.now())) : requestAnimationFrame(look);
      look();
    });
    Object.assign(globalThis, { shown });
  });
  const times: number[] = [];
  for (let load = 0; load < LOADS; load += 1) {
    await devTools.send("Network.clearBrowserCache");
    await page.reload();
    times.push(Math.round(await page.evaluate<number>("shown")));
  }
  return times.sort((left, right) => left - right);
}

export default async function (): Promise<void> {
  const [node, { page, close }] = await Promise.all([startNode(), openBrowser()]);
  const drafts = (length: number) => Array.from({ length }, () => ({}));
  try {
    await signIn(page, node.url, "home");
    console.log(`first view of Home: ${(await firstViews(page)).join(", ")} ms`);
    const before = EVENTS - RATE * SECS;
    const fill = async (share: number) => {
      for (let done = 0; done < share; done += 500) await node.append(drafts(500));
    };
    await Promise.all([fill(before / 2), fill(before / 2)]);
    const batches = await Promise.all(Array.from({ length: 20 * SECS }, () => node.sign(drafts(RATE / 20))));
    await open(page, `events?${node.ofStream}`);
    await told(page, /^live$/);
    console.log("memory before:", await memoryOf(page));
    const began = performance.now();
    const sent = Promise.all(
      batches.map((batch, at) => new Promise((due) => setTimeout(due, 50 * at)).then(() => node.client.append(batch))),
    );
    const following = await frames(page);
    await sent;
    await newest(page, EVENTS);
    console.log(`following ${Math.round((RATE * SECS * 1_000) / (performance.now() - began))} events/s: ${following}`);
    console.log(`scrolling 120 rows/s: ${await frames(page, 72)}`);
    console.log(`scrolling through ${EVENTS} rows in ${SECS} s: ${await frames(page, (EVENTS * 36) / (SECS * 60))}`);
    await page.locator(".events").evaluate((frame) => frame.scrollTo(0, frame.scrollHeight));
    await page.getByRole("link", { name: "1", exact: true }).waitFor();
    console.log("memory after:", await memoryOf(page), "rows:", await page.locator("tbody tr").count());
  } finally {
    await close();
    node.stop();
  }
  await measureStories();
}
