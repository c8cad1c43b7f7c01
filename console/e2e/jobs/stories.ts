// Compares the time to open the story list on two nodes, one of which has ten times the stories of the other.
//
// Both are measured alternately in one run, so that the ratio does not depend on the machine's load. `BOWLINE_STORIES` sets the
// larger number.

import type { Draft } from "bowline-ves";
import type { Page } from "playwright-core";
import { openBrowser, signIn } from "../browser";
import { until } from "../neighbours";
import { type Node, startNode } from "../site";

const STORIES = Number(process.env.BOWLINE_STORIES ?? 100_000);
const [ROUNDS, BATCH_EVENTS, QUEUED_MAX] = [21, 500, 2_000];
/** One story in 20 has a dead letter. */
const FAILURE_EVERY = 20;
const PLACES = ["stories", "stories?status=idle", "stories?status=needs_attention"];

/** Waits until at most `queuedMax` deliveries are pending. */
async function drain(node: Node, queuedMax: number): Promise<void> {
  for (;;) {
    await new Promise((next) => setTimeout(next, 250));
    const { waiting, running } = (await node.ask("api/v1/queue/stats")).data;
    if (waiting + running <= queuedMax) return;
  }
}

/** Each order starts a story with a native action. An order without `n` fails that action's template. */
async function fill(node: Node, stories: number): Promise<void> {
  const config = { event_type: "order.seen", entity_type: "order", entity_id: "{{ n }}" };
  const conditions = [{ condition_type: "event_type_equals", value: "order.created" }];
  const actions = [{ action_type: "append_event", config }];
  await node.ask("api/v1/triggers", { name: "acknowledge", registry: "line", conditions, actions });
  await until("the trigger is loaded", async () => (await node.ask("status")).deliveries.loaded > 0);
  for (let done = 0; done < stories; done += BATCH_EVENTS) {
    const length = Math.min(BATCH_EVENTS, stories - done);
    const ids = await node.append(
      Array.from({ length }, (_, n): Partial<Draft> => ({ payload: n % FAILURE_EVERY ? { n: `n-${n}` } : {} })),
    );
    await until("the batch is matched", async () => (await node.ask(`api/v1/deliveries?event_id=${ids.at(-1)}`)).data[0]);
    await drain(node, QUEUED_MAX);
  }
  await drain(node, 0);
}

/** Runs in the page: milliseconds from a navigation until the page has been drawn again and none of its parts is loading. */
function timeToOpen(place: string): Promise<number> {
  const [began, previous] = [performance.now(), document.querySelector("h1")];
  return new Promise((resolve) => {
    const observer = new MutationObserver(() => {
      if (document.querySelector("h1") === previous || document.querySelector("[aria-busy]")) return;
      observer.disconnect();
      resolve(performance.now() - began);
    });
    observer.observe(document.body, { subtree: true, childList: true, attributes: true });
    if (location.hash === `#/${place}`) dispatchEvent(new Event("hashchange"));
    else location.hash = `#/${place}`;
  });
}

function median(values: number[]): number {
  return values.toSorted((left, right) => left - right)[values.length >> 1] ?? Number.NaN;
}

export default async function (): Promise<void> {
  const browser = await openBrowser();
  const sites: { node: Node; page: Page }[] = [];
  try {
    for (const stories of [STORIES / 10, STORIES]) {
      const site = { node: await startNode(), page: await browser.context.newPage() };
      sites.push(site);
      await fill(site.node, stories);
    }
    for (const { page, node } of sites) await signIn(page, node.url, "stories");
    for (const place of PLACES) {
      const times: [number[], number[]] = [[], []];
      for (let round = 0; round < ROUNDS; round += 1) {
        for (const [index, { page }] of sites.entries()) {
          times[index]?.push(await page.evaluate(timeToOpen, place));
          if ((await page.locator("tbody tr").count()) === 0) throw new Error(`${place} lists no story`);
        }
      }
      const [small, large] = [median(times[0]), median(times[1])];
      const medians = `${small.toFixed(0)} ms at ${STORIES / 10} stories, ${large.toFixed(0)} ms at ${STORIES}`;
      console.log(`${place}: ${medians}; ratio ${(large / small).toFixed(2)}`);
    }
  } finally {
    await browser.close();
    for (const { node } of sites) node.stop();
  }
}
