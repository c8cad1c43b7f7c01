// Debian's Chromium under Playwright, and what every test asks of a page.

import { type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { program } from "./neighbours";
import { ADMIN_KEY } from "./site";

/** A name for this machine that is no secure context: a page from it has no WebCrypto. */
export const PLAIN_HOST = "node.test";

export async function openBrowser(options: BrowserContextOptions = {}) {
  const browser = await chromium.launch({
    executablePath: program("CHROMIUM"),
    args: [`--host-resolver-rules=MAP ${PLAIN_HOST} 127.0.0.1`, "--no-proxy-server"],
  });
  const context = await browser.newContext({
    viewport: { width: 1440, height: 900 },
    locale: "en-US",
    timezoneId: "Europe/Berlin",
    ...options,
  });
  context.setDefaultTimeout(Number(process.env.BOWLINE_TEST_WAIT_MS ?? 60_000));
  /** Errors of scripts, violations of the page's policy, and dialogs that markup would open. Refused requests are none. */
  const faults: string[] = [];
  context.on("weberror", (error) => faults.push(String(error.error().stack)));
  context.on(
    "console",
    (told) => told.type() === "error" && !told.text().startsWith("Failed to load resource") && faults.push(told.text()),
  );
  context.on("dialog", (dialog) => faults.push(`a dialog: ${dialog.message()}`) && dialog.dismiss());
  return { context, page: await context.newPage(), faults, close: () => browser.close() };
}

export type Browser = Awaited<ReturnType<typeof openBrowser>>;

/** Opens a link into the console, and signs in on the way there. */
export async function signIn(page: Page, node: string, place = "streams"): Promise<void> {
  await page.goto(`${node}/console#/${place}`);
  await page.getByLabel("API key", { exact: true }).fill(ADMIN_KEY);
  await page.keyboard.press("Enter");
  await button(page, "Sign out").waitFor();
  await settled(page);
}

/** Goes to a page, and waits until it has all its data. */
export async function open(page: Page, place: string): Promise<void> {
  await page.evaluate(
    (hash) =>
      new Promise((changed) => {
        addEventListener("hashchange", () => setTimeout(changed), { once: true });
        if (location.hash === hash) dispatchEvent(new Event("hashchange"));
        else location.hash = hash;
      }),
    `#/${place}`,
  );
  await settled(page);
}

async function settled(page: Page): Promise<void> {
  await page.locator("main:not([aria-busy]):not(:has([aria-busy])) h1").waitFor();
}

export function button(page: Page, name: string) {
  return page.getByRole("button", { name, exact: true });
}

export function told(page: Page, text: string | RegExp): Promise<void> {
  return page.getByText(text).first().waitFor();
}

/** Waits until the first row of a list of events has this number. */
export function newest(page: Page, number: number): Promise<void> {
  return page.locator(`.events tr[aria-rowindex="2"] a:text-is("${number}")`).waitFor();
}

/** Bytes of the page's heap, its nodes and its listeners, after a collection of garbage. */
export async function memoryOf(page: Page) {
  const devTools = await page.context().newCDPSession(page);
  await devTools.send("HeapProfiler.collectGarbage");
  await devTools.send("HeapProfiler.collectGarbage");
  const [{ usedSize }, { nodes, jsEventListeners }] = [
    await devTools.send("Runtime.getHeapUsage"),
    await devTools.send("Memory.getDOMCounters"),
  ];
  await devTools.detach();
  return { heapBytes: usedSize, nodes, listeners: jsEventListeners };
}
