// The browser of the Rust tests: one page of Chromium, driven by Playwright. Each line of standard input is a command, and each
// answer is a line. A command is one of `ACTS`, or else one of the DevTools protocol. Chromium ends with this process.

import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

const browser = await chromium.launch({ executablePath: process.env.BOWLINE_TEST_CHROMIUM });
const page = await browser.newPage({ viewport: null, locale: "en-US" });
const devTools = await page.context().newCDPSession(page);
page.setDefaultTimeout(60_000);

const faults = [];
page.on("pageerror", (error) => faults.push(error.stack));
page.on("console", (message) => message.type() === "error" && faults.push(`${message.text()} ${message.location().url}`));
page.on("dialog", (dialog) => faults.push(`a dialog: ${dialog.message()}`) && dialog.dismiss());

/** The first of these elements, once the folded parts around it are open. */
async function unfolded(locator) {
  await locator.first().evaluate((element) => {
    for (let part = element.closest("details"); part; part = part.parentElement.closest("details")) part.open = true;
  });
  return locator.first();
}

const named = (name) => unfolded(page.locator(`main [name=${name}]`));

const ACTS = {
  faults: () => faults,
  submit: async ({ name }) => (await named(name)).press("Enter"),
  choose: ({ file }) => page.locator("#files").setInputFiles(file),
  async write({ name, text }) {
    const field = await named(name);
    await ((await field.evaluate((element) => element.matches("select"))) ? field.selectOption(text) : field.fill(text));
  },
  async press({ text }) {
    await (await unfolded(page.getByRole("button", { name: text, exact: true, includeHidden: true }))).click();
    // A mouse that rests on a list holds new rows back.
    await page.mouse.move(0, 0);
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const { method, params } = JSON.parse(line);
  try {
    console.log(JSON.stringify({ result: await (ACTS[method] ? ACTS[method](params) : devTools.send(method, params)) }));
  } catch (error) {
    console.log(JSON.stringify({ error: error.message }));
  }
}
await browser.close();
