// The programs and servers around a node: an EVM chain, a Casper node that plays its recording, a receiver of webhooks, and a proxy.

import { type ChildProcess, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { createServer, type RequestListener, request } from "node:http";
import type { AddressInfo } from "node:net";
import { gunzipSync } from "node:zlib";

export function repositoryFile(path: string): Buffer {
  return readFileSync(new URL(`../../${path}`, import.meta.url));
}

/** A program that `cargo xtask` names. */
export function program(name: "BINARY" | "ANVIL" | "CHROMIUM"): string {
  const path = process.env[`BOWLINE_TEST_${name}`];
  if (!path) throw new Error(`BOWLINE_TEST_${name} is not set: run \`cargo xtask test --filter console\``);
  return path;
}

/** Asks until the answer is one that counts as true, for a minute at most. */
export async function until<T>(what: string, ask: () => Promise<T> | T): Promise<NonNullable<T>> {
  for (const began = Date.now(); Date.now() - began < 60_000; await new Promise((next) => setTimeout(next, 50))) {
    const answer = await ask();
    if (answer) return answer;
  }
  throw new Error(`this does not come true: ${what}`);
}

/** Starts a program that ends with this process, and waits for the address in its output. */
export async function start(path: string, words: string[], address: RegExp, env = {}) {
  const child: ChildProcess = spawn(path, words, { env, stdio: ["ignore", "pipe", "pipe"] });
  process.once("exit", () => child.kill("SIGKILL"));
  let said = "";
  for (const output of [child.stdout, child.stderr]) {
    output?.on("data", (text) => {
      if (said.length < 100_000) said += text;
    });
  }
  const found = await until(`${path} listens`, () => {
    if (child.exitCode !== null) throw new Error(`${path} has ended: ${said}`);
    return address.exec(said)?.[1];
  });
  return { url: `http://${found}`, said: () => said, stop: () => child.kill("SIGKILL") };
}

export async function serve(listener: RequestListener) {
  const server = createServer(listener);
  await new Promise<void>((listens) => server.listen(0, "127.0.0.1", listens));
  const { port } = server.address() as AddressInfo;
  return {
    port,
    url: `http://127.0.0.1:${port}`,
    cut: () => server.closeAllConnections(),
    stop: () => server.close().closeAllConnections(),
  };
}

export function casperNode() {
  const recording = gunzipSync(repositoryFile("samples/casper-events.sse.gz"));
  return serve(({ url = "" }, answer) => {
    if (url.startsWith("/events")) answer.writeHead(200, { "content-type": "text/event-stream" }).write(recording);
    else answer.end(JSON.stringify({ build_version: "2.0.3", chainspec_name: "casper-net-1", peers: [] }));
  });
}

/** A development chain with a reputation registry. `rate` gives an agent a feedback, and returns the transaction's hash. */
export async function evmChain() {
  const anvil = await start(program("ANVIL"), ["--port", "0"], /Listening on (\S+)\n/);
  const call = async (method: string, ...params: unknown[]) => {
    const body = JSON.stringify({ jsonrpc: "2.0", id: 1, method, params });
    return (await (await fetch(anvil.url, { method: "POST", headers: { "content-type": "application/json" }, body })).json())
      .result;
  };
  const [from] = await call("eth_accounts");
  const send = async (transaction: object) => {
    const hash = await call("eth_sendTransaction", { from, ...transaction });
    return until("a transaction is mined", () => call("eth_getTransactionReceipt", hash));
  };
  const { bytecode, methodIdentifiers } = JSON.parse(
    repositoryFile("contracts/artifacts/test/ERC8004Reputation.json").toString(),
  );
  const { contractAddress: registry } = await send({ data: `0x${bytecode.replace(/^0x/, "")}` });
  const give = Object.entries(methodIdentifiers).find(([name]) => name.startsWith("give("))?.[1];
  const rate = async (agent: number, score: number, tag: string): Promise<string> => {
    // One struct of nine words, whose four texts are all the one behind it.
    const text = Buffer.from(tag);
    const words = [32, agent, 1, score, 0, 288, 288, 288, 288, 0, text.length].map((word) => word.toString(16).padStart(64, "0"));
    const data = `0x${give}${words.join("")}${text.toString("hex").padEnd(64 * Math.ceil(text.length / 32), "0")}`;
    return (await send({ to: registry, data, gas: "0x7a120" })).transactionHash;
  };
  return { ...anvil, registry: registry as string, rate };
}

/** A proxy that serves a node below a path, counts its open event streams, and can be down. */
export async function proxy(node: string, path: string) {
  const state = { isDown: false, streams: 0 };
  const server = await serve((asked, answer) => {
    if (state.isDown) return void answer.writeHead(502).end("Bad Gateway");
    if (!asked.url?.startsWith(path)) return void answer.writeHead(404).end();
    const isStream = Number(asked.url.includes("/ves/stream?"));
    const onward = request(
      `${node}/${asked.url.slice(path.length)}`,
      { method: asked.method, headers: asked.headers },
      (given) => {
        answer.writeHead(given.statusCode ?? 502, given.headers).flushHeaders();
        given.pipe(answer);
      },
    );
    state.streams += isStream;
    answer.on("close", () => {
      state.streams -= isStream;
      onward.destroy();
    });
    asked.pipe(onward.on("error", () => answer.destroy()));
  });
  return { ...server, state };
}
