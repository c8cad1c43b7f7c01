// What an application does with the TypeScript client, over a connection that fails. It prints one JSON object.

import { readFileSync } from "node:fs";

import * as ves from "bowline-ves";

const given = JSON.parse(readFileSync(0, "utf8"));
const client = new ves.Client(given.url, { apiKey: given.key });
const agent = ves.Agent.create();
const stream = ves.createStream();
await client.register(agent, stream.tenant_id);

const payloads = [{ amount: 12.5 }, "größe 😀", [1e21, null], { b: 1, a: { "": true } }, 9007199254740992];
const sign = (entityId, payload) => agent.sign(stream, { eventType: "t", entityType: "e", entityId, payload });
const events = await Promise.all(payloads.map((payload, n) => sign(String(n), payload)));
const forged = { ...events[0], event_id: crypto.randomUUID() };
const appended = await client.append([...events, forged]);
const keys = await client.sequencerKeys();
const commitment = await client.commit(stream);
for (const event of events) {
  const receipt = appended.receipt(event);
  await ves.verifyReceipt(receipt, event, keys);
  ves.verifyProof(await client.proof(stream, receipt.sequenceNumber), event, commitment.merkle_root);
}
for await (const event of client.events(stream)) await ves.verifyEvent(event, await agent.publicKey());
const report = await ves.verifyExport(client.export(stream), { sequencerKeys: [...keys.values()] });

const followed = [];
for await (const event of client.follow(stream)) {
  followed.push(event.sequence_number);
  if (followed.length === events.length) await client.append([await sign("late", null)]);
  if (followed.length > events.length) break;
}

const consumed = [];
for (const ending of [3, 7]) {
  for await (const event of client.consume(stream, "all", { eventTypes: ["t"] })) {
    consumed.push(event.sequence_number);
    if (consumed.length === ending) break;
  }
}

let rejected;
try {
  appended.receipt(forged);
} catch (error) {
  rejected = error.rejection.reason;
}
const { secret, headers, body } = given.webhook;
const answers = {
  rejections: appended.rejections.map(({ index }) => [index, rejected]),
  exported: report.sequenceEnd,
  committed: report.commitments.length === 1 && report.commitments[0].merkle_root === commitment.merkle_root,
  followed,
  consumed,
  head: await client.head(stream),
  nothing_to_commit: (await client.commit(stream)).sequence_start === 6 && (await client.commit(stream)) === undefined,
  missing: await client.event(stream, forged.event_id).catch((error) => error.code),
  delivery: ves.verifyWebhook(secret, headers, body),
};
console.log(JSON.stringify(answers));
