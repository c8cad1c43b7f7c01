// Stories for tests and screenshots: a return makes a trigger call a named action, which pays through a mock provider.

import { randomUUID } from "node:crypto";
import { serve, until } from "./neighbours";
import { type Node, PASSWORD } from "./site";

const APPROVALS = "approvals/api/v1";
const [APPROVED, PROVIDER_DELAY_MS] = [10, 400];
const WORKFLOW = {
  name: "Refund",
  states: [
    { id: 0, name: "Draft", isInitial: true },
    { id: 1, name: "Review" },
    { id: APPROVED, name: "Approved", isTerminal: true, outcome: "approved" },
    { id: 11, name: "Rejected", isTerminal: true, outcome: "rejected" },
  ],
  transitions: [
    { fromState: 0, toState: 1, name: "Submit", requiredRoles: ["MACHINE"] },
    { fromState: 1, toState: APPROVED, name: "Approve", requiredRoles: ["FINANCE"] },
    { fromState: 1, toState: 11, name: "Reject", requiredRoles: ["FINANCE"] },
  ],
};

export type Refunds = Awaited<ReturnType<typeof setUpRefunds>>;

/** Refunds above 100 need approval. The node must have approvals, and allow deliveries to loopback. */
export async function setUpRefunds({ ask, append, stream }: Node) {
  /** The HTTP status with which the provider responds to refunds. */
  const provider = { status: 200 };
  const server = await serve((request, response) => {
    const status = request.url === "/refunds" ? provider.status : 200;
    const body = JSON.stringify(status === 200 ? { refund: "re_81", status: "paid" } : { error: "card expired" });
    setTimeout(() => response.writeHead(status).end(body), PROVIDER_DELAY_MS);
  });
  const credentials = { login: "fay", password: PASSWORD };
  await ask(`${APPROVALS}/users`, { ...credentials, name: "Fay", roles: ["FINANCE"] });
  await ask(`${APPROVALS}/workflows`, WORKFLOW);
  const { token } = (await ask(`${APPROVALS}/auth/login`, { ...credentials, organizationId: stream.tenant_id })).data;
  const action = {
    action_type: "rest",
    secrets: {},
    config: { url: `${server.url}/refunds` },
    approval: { workflow: "Refund", when: { field: "amount", op: "gt", value: 100 } },
    callers: ["trigger:refund returns", "client:*"],
  };
  await ask("api/v1/actions/refund", action, undefined, "PUT");

  const addTrigger = async (name: string, eventType: string, action_type: string, config: object): Promise<void> => {
    const { loaded } = (await ask("status")).deliveries;
    const conditions = [{ condition_type: "event_type_equals", value: eventType }];
    const signed_by = eventType.startsWith("action.") ? "node" : undefined;
    await ask("api/v1/triggers", { name, registry: "line", signed_by, conditions, actions: [{ action_type, config }] });
    await until("the trigger is loaded", async () => (await ask("status")).deliveries.loaded > loaded);
  };
  await addTrigger("refund returns", "order.returned", "named", {
    action: "refund",
    arguments: { order: "{{ entity_id }}", amount: "{{ amount }}" },
  });
  await addTrigger("notify the customer", "action.succeeded", "rest", { url: `${server.url}/mail`, record_outcome: true });

  const untilCall = (storyId: string, state: string): Promise<{ id: string; approval_id: string }> =>
    until(`the call is ${state}`, async () => (await ask(`api/v1/calls?story_id=${storyId}&state=${state}`)).data[0]);
  /** Starts a story, and waits until its call has the given state. */
  const start = async (order: string, amount: number, state: string) => {
    const [id = ""] = await append([{ eventType: "order.returned", entityId: order, payload: { amount, currency: "EUR" } }]);
    return { id, callId: (await untilCall(id, state)).id };
  };
  const approve = async (storyId: string): Promise<string> => {
    const request = await until("the request exists", async () => (await untilCall(storyId, "awaiting_approval")).approval_id);
    await until("the request is in the inbox", () =>
      ask(`${APPROVALS}/workflow-instances/${request}/transition`, { toState: APPROVED }, token).catch(() => undefined),
    );
    return request;
  };
  const createKey = async (permissions: object): Promise<string> =>
    (await ask(`api/v1/agents/${randomUUID()}/api-keys`, { tenantId: stream.tenant_id, ...permissions })).apiKey;
  /** Has an agent call an action that declares its secret, and returns the ID of the approval request. */
  const requestPayment = async (more: object = {}): Promise<string> => {
    const agentId = randomUUID();
    const payment = {
      description: "Pays a supplier's invoice from the operating account.",
      action_type: "rest",
      secrets: { key: "test-only-bank-key" },
      config: { url: `${server.url}/payments`, headers: { Authorization: "Bearer {{ secrets.key }}" } },
      approval: { role: "FINANCE", when: { field: "amount", op: "gt", value: 1000 }, expires: "7d" },
      callers: ["client:billing-agent"],
      clients: { "billing-agent": agentId },
    };
    await ask("api/v1/actions/pay_supplier", payment, undefined, "PUT");
    const { apiKey } = await ask(`api/v1/agents/${agentId}/api-keys`, { tenantId: stream.tenant_id, callOnly: true });
    const invoice = { number: "2027-0142", supplier: "Example Freight Ltd", iban: "GB33BUKB20201555555555" };
    const call = { arguments: { amount: 48200.5, currency: "GBP", invoice, ...more }, idempotency_key: randomUUID() };
    return (await ask("api/v1/actions/pay_supplier/calls", call, apiKey)).data.approval_id;
  };
  return {
    requestPayment,
    provider,
    providerUrl: server.url,
    addTrigger,
    start,
    approve,
    untilCall,
    createKey,
    stop: server.stop,
  };
}
