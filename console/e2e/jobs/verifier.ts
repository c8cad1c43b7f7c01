// Compares the browser with the CLI on a bundle of 500 steps, in the same run. Use a release build of the node.

import { execFileSync } from "node:child_process";
import { openBrowser, signIn } from "../browser";
import { startNode } from "../site";

const [STEPS, RUNS] = [500, 7];
const API = "approvals/api/v1";
const WORKFLOW = {
  name: "Discussion",
  states: [
    { id: 0, name: "Open", isInitial: true },
    { id: 1, name: "Approved", isTerminal: true, outcome: "approved" },
  ],
  transitions: [{ fromState: 0, toState: 1, name: "Approve", requiredRoles: ["MACHINE"] }],
};

const median = (times: number[]): number => times.toSorted((left, right) => left - right)[times.length >> 1] ?? 0;

export default async function (): Promise<void> {
  const [node, { page, close }] = await Promise.all([startNode(), openBrowser()]);
  try {
    const workflowId = (await node.ask(`${API}/workflows`, WORKFLOW)).data.id;
    const { id } = (await node.ask(`${API}/workflow-instances`, { workflowId, title: "A long story" })).data;
    for (let step = 1; step < STEPS; step += 1)
      await node.ask(`${API}/workflow-instances/${id}/comments`, { text: `Comment ${step}` });
    const input = JSON.stringify(await node.ask(`api/v1/stories/${id}/bundle`, {}));
    await signIn(page, node.url, "check");
    const [browser, cli]: [number[], number[]] = [[], []];
    for (let run = 0; run < RUNS; run += 1) {
      const start = performance.now();
      execFileSync(String(process.env.BOWLINE_TEST_BINARY), ["verify", "bundle", "-", "--unpinned"], { input });
      cli.push(performance.now() - start);
      browser.push(await page.evaluate(dropAndWait, input));
    }
    console.log(
      `${JSON.parse(input).events.length} steps: CLI ${median(cli).toFixed(0)} ms, browser ${median(browser).toFixed(0)} ms`,
    );
    console.log(`ratio ${(median(browser) / median(cli)).toFixed(2)}; the browser's first run took ${browser[0]?.toFixed(0)} ms`);
  } finally {
    await close();
    node.stop();
  }
}

/** Runs in the page: milliseconds from choosing the file until its steps are in the document. */
async function dropAndWait(text: string): Promise<number> {
  const [field, transfer, start] = [document.querySelector("#files") as HTMLInputElement, new DataTransfer(), performance.now()];
  transfer.items.add(new File([text], "bundle.json"));
  field.files = transfer.files;
  field.dispatchEvent(new Event("change"));
  do await new Promise((resolve) => setTimeout(resolve));
  while (!document.querySelector(".steps"));
  if (!document.querySelector(".steps .done")) throw new Error("the bundle was rejected");
  return performance.now() - start;
}
