// The 64 clients of `cargo xtask bench actions`, and the receiver that the system under test calls.
//
// The argument is a `Load` as JSON. Every request gets a new value for `$KEY`. Any unexpected response fails the run.

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/**
 * @typedef {{url: string, headers: Record<string, string>, body: unknown, expected: string}} Target
 * @typedef {{target: Target, receiver_port: number, warmup_secs?: number, seconds?: number, count?: number}} Load
 */
const CLIENTS = 64;
/** @type {Load} */
const { target, receiver_port, warmup_secs = 0, seconds = Infinity, count = Infinity } = JSON.parse(process.argv[2] ?? "");
const agent = new http.Agent({ keepAlive: true });
const body = JSON.stringify(target.body);

let received = 0;
const receiver = http.createServer({ keepAliveTimeout: 60_000 }, (request, response) => {
  received += 1;
  request.resume().on("end", () => response.setHeader("content-type", "application/json").end('{"refunded":true}'));
});
await once(receiver.listen(receiver_port, "127.0.0.1"), "listening");

/** @param {string} key */
async function call(key) {
  const request = http.request(target.url, { method: "POST", agent, timeout: 60_000 });
  request.on("timeout", () => request.destroy(new Error("timed out"))).setHeader("content-type", "application/json");
  for (const [name, value] of Object.entries(target.headers)) request.setHeader(name, value.replace("$KEY", key));
  const [response] = await once(request.end(body.replaceAll("$KEY", key)), "response");
  const content = await text(response);
  if (response.statusCode >= 300 || !content.includes(target.expected)) throw new Error(`${response.statusCode}: ${content}`);
}

// The first call waits for the server to start.
for (const key = randomUUID(), deadline = performance.now() + 90_000; ; await sleep(200)) {
  try {
    await call(key);
    break;
  } catch (error) {
    if (performance.now() > deadline) throw error;
  }
}

let calls = 1;
let completed = 0;
/** @type {number[]} */
const latencies = [];
const start = performance.now() + warmup_secs * 1000;
const end = start + seconds * 1000;
async function client() {
  while (calls < count && performance.now() < end) {
    calls += 1;
    const before = performance.now();
    await call(randomUUID());
    const after = performance.now();
    if (after >= start && after < end) completed += 1;
    // Calls that outlast the measurement count too, or a stall at its end would be hidden.
    if (after >= start) latencies.push(after - before);
  }
}
await Promise.all(Array.from({ length: CLIENTS }, client));
latencies.sort((one, other) => one - other);
const [p50_ms, p99_ms] = [0.5, 0.99].map((share) => latencies[Math.floor(latencies.length * share)] ?? 0);
console.log(JSON.stringify({ calls, received, calls_per_sec: completed / seconds, p50_ms, p99_ms }));
receiver.close().closeAllConnections();
