// A browser for tests: starts Chromium, and hands each line of standard input, a command of its DevTools protocol, to one page. The
// answers are lines, too. Chromium ends with this process, since its pipe does. The command `faults` answers with all errors so far.
const { spawn } = require("node:child_process");
const { createInterface } = require("node:readline");

const switches = ["headless=new", "no-sandbox", "disable-gpu", "disable-dev-shm-usage", "no-first-run", "remote-debugging-pipe"];
const words = [...switches, `user-data-dir=${process.env.PROFILE}`].map((word) => `--${word}`);
const browser = spawn(process.env.CHROMIUM, words, { stdio: ["ignore", "ignore", "pipe", "pipe", "pipe"] });
const [, , said, commands, answers] = browser.stdio;

let complaints = "";
said.on("data", (text) => {
  complaints = (complaints + text).slice(-4_000);
});
browser.on("exit", (code) => {
  console.error(`the browser has ended with ${code}: ${complaints}`);
  process.exit(1);
});

let last = 0;
const waiting = new Map();
const faults = [];

const call = (method, params = {}, sessionId = undefined) =>
  new Promise((resolve) => {
    last += 1;
    waiting.set(last, resolve);
    commands.write(`${JSON.stringify({ id: last, method, params, sessionId })}\0`);
  });

const heard = ({ id, method, params, result, error }) => {
  if (id !== undefined) {
    waiting.get(id)(error === undefined ? { result } : { error });
    waiting.delete(id);
  } else if (method === "Runtime.exceptionThrown") {
    faults.push(params.exceptionDetails.exception?.description ?? params.exceptionDetails.text);
  } else if (method === "Runtime.consoleAPICalled" && params.type === "error") {
    faults.push(params.args.map((one) => one.value ?? one.description).join(" "));
  } else if (method === "Log.entryAdded" && params.entry.level === "error") {
    faults.push(`${params.entry.text} ${params.entry.url ?? ""}`);
  } else if (method === "Page.javascriptDialogOpening") {
    faults.push(`a dialog: ${params.message}`);
  }
};

let read = "";
answers.setEncoding("utf8");
answers.on("data", (piece) => {
  const messages = (read + piece).split("\0");
  read = messages.pop();
  for (const message of messages) heard(JSON.parse(message));
});

(async () => {
  const { result: target } = await call("Target.createTarget", { url: "about:blank" });
  const { result: session } = await call("Target.attachToTarget", { targetId: target.targetId, flatten: true });
  for (const domain of ["Page", "Runtime", "Log", "DOM"]) await call(`${domain}.enable`, {}, session.sessionId);
  // The console follows events only in a tab that is seen.
  await call("Page.bringToFront", {}, session.sessionId);
  await call("Emulation.setFocusEmulationEnabled", { enabled: true }, session.sessionId);
  for await (const line of createInterface({ input: process.stdin })) {
    const { method, params } = JSON.parse(line);
    const answer = method === "faults" ? { result: faults } : await call(method, params, session.sessionId);
    console.log(JSON.stringify(answer));
  }
  process.exit(0);
})();
