// A live node for the browser: `startNode` starts an empty one, and `startSite` one with all subsystems at work, as the demos have them.

import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { Agent, Client, type Draft } from "bowline-ves";
import { casperNode, evmChain, program, repositoryFile, serve, start, until } from "./neighbours";

export const ADMIN_KEY = "an-administrators-key";
export const PASSWORD = "correct horse battery";
/** Markup, a turn of direction, and a Cyrillic letter within a Latin word. */
export const HOSTILE = "<img src=x onerror=alert(1)>\u202egnp p\u0430ypal";
export const U64_MAX = "18446744073709551615";

export async function startNode(settings: (folder: string) => object = () => ({})) {
  const folder = mkdtempSync(join(tmpdir(), "bowline-console-"));
  writeFileSync(join(folder, "settings.yaml"), JSON.stringify(settings(folder)));
  const words = ["serve", "--port", "0", "--data", join(folder, "data"), "--config", join(folder, "settings.yaml")];
  const node = await start(program("BINARY"), words, /bowline listens on http:\/\/(\S+) /, {
    BOOTSTRAP_ADMIN_API_KEY: ADMIN_KEY,
  });
  const stream = { tenant_id: randomUUID(), store_id: randomUUID() };
  const [client, author] = [new Client(node.url, { apiKey: ADMIN_KEY }), Agent.create()];
  await client.register(author, stream.tenant_id);
  /** A GET, or with a body a POST or `method`; as the administrator, or with a person's token. */
  // biome-ignore lint/suspicious/noExplicitAny: tests read single members of many answers
  const ask = async (path: string, body?: unknown, token?: string, method = "POST"): Promise<any> => {
    const credential: Record<string, string> = token
      ? { authorization: `Bearer ${token}` }
      : { "x-api-key": ADMIN_KEY, "x-organization-id": stream.tenant_id };
    const sent = body === undefined ? {} : { method, body: typeof body === "string" ? body : JSON.stringify(body) };
    const answer = await fetch(`${node.url}/${path}`, {
      ...sent,
      headers: { "content-type": "application/json", ...credential },
    });
    if (!answer.ok) throw new Error(`${path}: ${answer.status} ${await answer.text()}`);
    return answer.json();
  };
  const sign = (drafts: Partial<Draft>[], to = stream) =>
    Promise.all(
      drafts.map((draft, n) =>
        author.sign(to, { eventType: "order.created", entityType: "order", entityId: `o-${n}`, payload: { n }, ...draft }),
      ),
    );
  const append = async (drafts: Partial<Draft>[], to = stream) => {
    const events = await sign(drafts, to);
    const appended = await client.append(events);
    return events.map((event) => appended.receipt(event).eventId);
  };
  const stop = () => {
    node.stop();
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  };
  return { ...node, folder, stream, ofStream: new URLSearchParams(stream).toString(), client, author, ask, sign, append, stop };
}

export type Node = Awaited<ReturnType<typeof startNode>>;
export type Site = Awaited<ReturnType<typeof startSite>>;

/** With `isHostile` every name that a client may choose has `HOSTILE` in it, and one payload has a megabyte. */
export async function startSite(isHostile: boolean) {
  const named = (name: string) => (isHostile ? `${name} ${HOSTILE}` : name);
  const billing = { isBroken: true };
  const [evm, casper, receiver] = await Promise.all([
    evmChain(),
    casperNode(),
    serve(({ url }, answer) =>
      url === "/billing" && billing.isBroken ? answer.writeHead(422).end(named("unknown currency XTS")) : answer.end("thanks"),
    ),
  ]);
  const none = `0x${"00".repeat(20)}`;
  const registries = { identity: none, reputation: evm.registry, validation: none };
  const node = await startNode((folder) => ({
    agents: { enabled: true },
    approvals: { address: "127.0.0.1:0" },
    backup: { destination: join(folder, "backups") },
    casper: {
      network: "casper-net-1",
      // The recording has no binary port. Nothing can listen on port 0, unlike on the default port.
      nodes: [{ host: "127.0.0.1", sse_port: casper.port, rest_port: casper.port, binary_port: 0 }],
    },
    chain: { id: "demo", block_time_ms: 100, faucet: 1e15 },
    indexer: {
      chains: [
        {
          chain_id: 31337,
          name: "anvil",
          rpc_urls: evm.url,
          start_block: 1,
          confirmations: 0,
          poll_ms: 500,
          requests_per_sec: 0,
          registries,
        },
      ],
    },
    triggers: { delivery: { allow: ["127.0.0.1"] } },
  }));
  const [line, agents, approvals, chain, transaction] = await Promise.all([
    fillLine(node, named, receiver.url, isHostile),
    fillAgents(node, named),
    fillApprovals(node, named),
    fillChain(node),
    evm.rate(398, 35, named("quality")),
  ]);
  const rating = await until("the rating is on the line", async () => (await node.ask("api/v1/events?chainId=31337")).data[0]);
  await until("the Casper recording is on the line", async () => (await node.ask("api/v1/casper/status")).blocks.highest >= 73);
  const { tenant_id, store_id } = await node.ask("api/v1/casper/status");
  const ofCall = await fillActions(node, named, receiver.url);
  const stop = () => {
    for (const part of [node, evm, casper, receiver]) part.stop();
  };
  const ofChains = {
    evmTransaction: transaction,
    evmBlock: rating.block_number,
    ofCasper: `tenant_id=${tenant_id}&store_id=${store_id}`,
  };
  return { ...node, ...line, ...agents, ...approvals, ...chain, ...ofChains, ofCall, billing, stop };
}

type Named = (name: string) => string;

async function fillLine({ ask, append, sign, client, stream }: Node, named: Named, receiver: string, isHostile: boolean) {
  const [created, paid] = [named("order.created"), named("order.paid")];
  const schemaOf = (required: string[]) => ({
    tenantId: stream.tenant_id,
    eventType: created,
    description: named("An order"),
    schemaJson: { type: "object", required },
  });
  await ask("api/v1/schemas", schemaOf(["amount"]));
  const schema = await ask("api/v1/schemas", schemaOf([]));
  const triggerOf = (name: string, value: string, path: string) => ({
    name: named(name),
    registry: "line",
    conditions: [{ condition_type: "event_type_equals", value }],
    actions: [
      { action_type: "rest", config: { url: `${receiver}${path}`, signing_secrets: ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"] } },
    ],
  });
  await ask("api/v1/triggers", triggerOf("Tell the warehouse", created, "/warehouse"));
  const trigger = await ask("api/v1/triggers", triggerOf("Tell billing", paid, "/billing"));
  const endpoint = await ask("api/v1/endpoints", {
    name: "accounting",
    description: named("Invoices"),
    event_types: ["invoice.*"],
    config: { url: `${receiver}/accounting` },
  });
  await ask("api/v1/inbound-sources/payments", { format: "stripe", secret: "whsec_of_the_payment_provider" }, undefined, "PUT");
  await ask("api/v1/consumers", { name: "billing", ...stream, event_type: paid });
  await until("the triggers are loaded", async () => (await ask("status")).deliveries.loaded >= 2);
  const orders = Array.from({ length: 24 }, (_, n) => ({
    eventType: n % 8 === 7 ? paid : created,
    entityId: named(`o-${1_000 + n}`),
    payload: { amount: 1_250 + 35 * n, currency: n % 8 === 7 ? "XTS" : "EUR", note: named("by card") },
  }));
  const ids = await append([
    ...orders,
    {
      eventType: "invoice.sent",
      payload: { text: isHostile ? `${HOSTILE} `.repeat(1_000) + "x".repeat(990_000) : "Invoice 17" },
    },
  ]);
  await client.append((await sign([{ eventType: created }])).map((event) => ({ ...event, agent_key_id: 99 })));
  const commitment = await client.commit(stream);
  const dead = await until("three deliveries are dead", async () => {
    const { data } = await ask("api/v1/deliveries?state=dead");
    return data.length === 3 && data;
  });
  const letter = await until("a letter is kept", async () => (await ask("api/v1/dead-letters")).data[0]);
  return {
    eventId: ids[7] as string,
    largeEventId: ids[24] as string,
    batchId: commitment?.batch_id,
    letterId: letter.id,
    schemaId: schema.id,
    triggerId: trigger.data.id,
    endpointId: endpoint.data.id,
    deliveryId: dead[0].id,
  };
}

async function fillActions({ ask, stream }: Node, named: Named, receiver: string) {
  const agentId = randomUUID();
  const definition = {
    description: named("Notifies a customer."),
    action_type: "rest",
    secrets: {},
    config: { url: `${receiver}/notices` },
    callers: ["client:support"],
    clients: { support: agentId },
  };
  await ask("api/v1/actions/notify", definition, undefined, "PUT");
  const { apiKey } = await ask(`api/v1/agents/${agentId}/api-keys`, { tenantId: stream.tenant_id, callOnly: true });
  const request = { arguments: { text: named("Your order has shipped.") }, idempotency_key: "o-17" };
  const { data } = await ask("api/v1/actions/notify/calls?wait=20", request, apiKey);
  return { tenant: stream.tenant_id, id: data.id as string };
}

export async function fillAgents({ ask }: Node, named: Named) {
  const deploy = async (name: string, module: string, manifest = {}) => {
    const { deployment_id } = await ask("api/v1/agents", {
      name,
      module: repositoryFile(`crates/agents/modules/${module}.wasm`).toString("base64"),
      manifest,
    });
    await until(
      `${name} is deployed`,
      async () => (await ask(`api/v1/agent-deployments/${deployment_id}`)).state === "completed",
    );
  };
  await deploy("dispatcher", "manager");
  await deploy("courier", "bidder", { capabilities: ["deliver"], scaling: { instances: 3 } });
  await deploy("pricing", "slow", { resources: { gas: 2_000_000_000 } });
  await deploy("importer", "crasher");
  const invoke = (agent: string, conversation_id: string, content: object) =>
    ask(`api/v1/agents/${agent}/invoke`, { content, conversation_id });
  await invoke("dispatcher", "parcel-7", { capability: "deliver", content: { parcel: named("7") }, within_ms: 300 });
  for (const ms of [150, 200]) await invoke("pricing", "quote-1", { ms });
  await invoke("importer", "import-1", { how: "panic", file: named("prices.csv") });
  const task = await ask("api/v1/agent-tasks", { capability: "deliver", content: { parcel: named("8") }, deadline_ms: 300 });
  const { hops } = await ask("api/v1/conversations/parcel-7");
  return { taskId: task.task_id, messageId: hops[0].message_id };
}

async function fillApprovals({ ask, stream }: Node, named: Named) {
  const api = "approvals/api/v1";
  const person = async (login: string, name: string, roles: string[]) => {
    await ask(`${api}/users`, { login, name, roles, password: PASSWORD });
    return (await ask(`${api}/auth/login`, { organizationId: stream.tenant_id, login, password: PASSWORD })).data.token as string;
  };
  const [ann, bob] = await Promise.all([person("ann", named("Ann"), ["REQUESTER"]), person("bob", "Bob", ["APPROVER"])]);
  const { data: workflow } = await ask(`${api}/workflows`, purchase(named("Purchase")));
  const request = async (title: string) => {
    const { data } = await ask(
      `${api}/workflow-instances`,
      `{"workflowId":"${workflow.id}","title":${JSON.stringify(named(title))},"data":{"amount":700}}`,
      ann,
    );
    await ask(`${api}/workflow-instances/${data.id}/documents?name=offer.txt`, "an offer for 700", ann);
    await ask(`${api}/workflow-instances/${data.id}/transition`, { toState: 1 }, ann);
    return data.id as string;
  };
  const [approvedId, pendingId] = [await request("A printer"), await request("Two laptops")];
  await ask(`${api}/workflow-instances/${approvedId}/transition`, { toState: 10, comment: named("Within the budget") }, bob);
  const requesterId = (await ask(`${api}/auth/me`, undefined, ann)).data.id;
  return { approvedId, pendingId, requesterId, workflowId: workflow.id, ann };
}

export function purchase(name: string, needsWallet = false) {
  return {
    name,
    states: [
      { id: 0, name: "Draft", isInitial: true },
      { id: 1, name: "Pending" },
      { id: 10, name: "Approved", isTerminal: true },
      { id: 11, name: "Rejected", isTerminal: true, outcome: "rejected" },
    ],
    transitions: [
      { fromState: 0, toState: 1, name: "Submit", requiredRoles: ["REQUESTER"] },
      { fromState: 1, toState: 10, name: "Approve", requiredRoles: ["APPROVER"], needsWallet },
      { fromState: 1, toState: 11, name: "Reject", requiredRoles: ["APPROVER"] },
    ],
  };
}

export async function fillChain({ ask, url, folder }: Node) {
  const env = { BOWLINE_URL: url, BOWLINE_API_KEY: ADMIN_KEY, BOWLINE_DATA: join(folder, "wallet") };
  const chain = (line: string) => promisify(execFile)(program("BINARY"), ["chain", ...line.split(" ")], { env, cwd: folder });
  writeFileSync(join(folder, "counter.wasm"), repositoryFile("crates/chain/contracts/counter.wasm"));
  await until("the chain has begun", async () => (await ask("status")).chain.height > 0);
  await chain("keys create operator");
  await chain("faucet operator");
  await chain("deploy acc://counter.acme counter.wasm --from operator");
  await chain('call acc://counter.acme increment {"amount":5} --from operator');
  const [call] = (await ask("api/v1/chain/receipts?newestFirst=true&limit=1")).data;
  return { call: call as { hash: string; height: number; sender: string } };
}
