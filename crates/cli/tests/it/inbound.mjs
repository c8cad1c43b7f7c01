// Posts messages that the senders' own libraries have signed, and checks the events. Each source is named after its format.
import assert from "node:assert/strict";
import { createRequire } from "node:module";

const [modules, secret] = process.argv.slice(2);
const require = createRequire(`${modules}/`);
const { CloudEvent, HTTP } = require("cloudevents");
const { Webhook } = require("standardwebhooks");
const Stripe = require("stripe");
const github = await import(`${modules}/@octokit/webhooks-methods/dist-node/index.js`);

const { BOWLINE_URL: url, BOWLINE_API_KEY: apiKey, BOWLINE_ORGANIZATION: organization } = process.env;
const admin = { "x-api-key": apiKey, "x-organization-id": organization };
const get = async (path) => (await fetch(`${url}/api/v1/${path}`, { headers: admin })).json();
async function post(name, message, status) {
  const response = await fetch(`${url}/api/v1/inbound/${organization}/${name}`, { method: "POST", ...message });
  const text = await response.text();
  assert.equal(response.status, status, `${name}: ${text}`);
  return JSON.parse(text).data;
}

const data = { object: { id: "o-1", country: "DE", city: "Köln" } };
const body = JSON.stringify({ id: "evt_1", type: "order.paid", action: "paid", data }, null, 2);
const cloudEvent = (mode, source) => (key) => {
  const message = mode(new CloudEvent({ id: "1", source, type: "order.paid", data }));
  return { ...message, headers: { ...message.headers, authorization: `Bearer ${key}` } };
};
const standard = (key, time) => {
  const signature = new Webhook(key).sign("msg_1", new Date(time * 1000), body);
  return { body, headers: { "webhook-id": "msg_1", "webhook-timestamp": time, "webhook-signature": `v1,AAAA ${signature}` } };
};
const hub = async (key, time) => ({
  body,
  headers: { "x-github-event": "order", "x-github-delivery": time, "x-hub-signature-256": await github.sign(key, body) },
});
const stripe = (key, timestamp) => ({
  body,
  headers: { "stripe-signature": Stripe.webhooks.generateTestHeaderString({ payload: body, secret: key, timestamp }) },
});

const now = Math.floor(Date.now() / 1000);
const sources = (await get("inbound-sources")).data;
for (const [name, sign] of [
  ["cloudevents", cloudEvent(HTTP.structured, "/a")],
  ["cloudevents", cloudEvent(HTTP.binary, "/b")],
  ["standard_webhooks", standard],
  ["github", hub],
  ["stripe", stripe],
]) {
  await post(name, { body, headers: admin }, 401);
  await post(name, await sign(`whsec_${"A".repeat(32)}`, now), 401);
  if (name !== "cloudevents") await post(name, { ...(await sign(secret, now)), body: `${body} ` }, 401);
  if (sign === standard || sign === stripe) for (const skew of [-900, 900]) await post(name, sign(secret, now + skew), 401);

  const receipts = await Promise.all([0, 1, 2].map(async (retry) => post(name, await sign(secret, now + retry), 200)));
  assert.deepEqual(receipts.map((receipt) => receipt.is_duplicate).sort(), [false, true, true], name);
  const source = sources.find((one) => one.name === name);
  const event = (await get(`ves/events?tenant_id=${organization}&store_id=${source.store_id}`)).events.at(-1);
  assert.deepEqual(
    [event.event_id, event.event_type, event.source_agent_id, event.payload.inbound.signed_by, event.payload.body.data],
    [receipts[0].event_id, `${name}.order.paid`, source.agent_id, "node", data],
  );
}

const binary = cloudEvent(HTTP.binary, "/a")(secret);
assert.ok((await post("cloudevents", binary, 200)).is_duplicate, "the mode does not identify an event");
await post("unknown", binary, 401);
await post("cloudevents", { ...binary, headers: { ...binary.headers, "ce-specversion": "0.3" } }, 400);

const svix = standard(secret, now);
svix.headers = Object.fromEntries(Object.entries(svix.headers).map(([name, value]) => [name.replace("webhook", "svix"), value]));
assert.ok((await post("standard_webhooks", svix, 200)).is_duplicate);

const cloud = (id) => ({ specversion: "1.0", id, source: "/a", type: "order.paid" });
const batch = (...events) => ({ body: JSON.stringify(events), headers: { "content-type": "application/cloudevents-batch+json" } });
const withToken = `cloudevents?access_token=${encodeURIComponent(secret)}`;
await post("cloudevents?access_token=wrong", batch(cloud("2")), 401);
await post(withToken, batch({ id: "no source" }, cloud("2")), 400);
const duplicates = (await post(withToken, batch(cloud("1"), cloud("2"), cloud("3")), 200)).map((receipt) => receipt.is_duplicate);
assert.deepEqual(duplicates, [true, true, false]);
const handshake = { method: "OPTIONS", headers: { "webhook-request-origin": "sender.example" } };
const allowed = await fetch(`${url}/api/v1/inbound/${organization}/${withToken}`, handshake);
assert.equal(allowed.headers.get("webhook-allowed-origin"), "sender.example");

const next = `whsec_${"B".repeat(32)}`;
for (const [overlap, status] of [[{ keep_previous_secs: 3600 }, 200], [{}, 401]]) {
  const rotation = JSON.stringify({ format: "stripe", secret: next, ...overlap });
  const headers = { ...admin, "content-type": "application/json" };
  assert.ok((await fetch(`${url}/api/v1/inbound-sources/stripe`, { method: "PUT", headers, body: rotation })).ok);
  await post("stripe", stripe(next, now), 200);
  await post("stripe", stripe(secret, now), status);
}

// The node responds and closes before the body is sent, so the client may see its failed write first.
for (let attempt = 1; ; attempt++) {
  try {
    await post("cloudevents", { ...binary, body: " ".repeat(25 * 2 ** 20 + 1) }, 413);
    break;
  } catch (error) {
    if (attempt === 10 || !["EPIPE", "ECONNRESET"].includes(error.cause?.code)) throw error;
  }
}
