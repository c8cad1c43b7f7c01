// A Restate service with one durable HTTP step. Arguments: its port and the receiver's URL.

import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import { json } from "node:stream/consumers";

import * as restate from "@restatedev/restate-sdk";

// The SDK uses this function, which Node.js 20 lacks.
if (!("withResolvers" in Promise)) {
  const withResolvers = () => {
    const resolvers = {};
    return Object.assign(resolvers, { promise: new Promise((resolve, reject) => Object.assign(resolvers, { resolve, reject })) });
  };
  Object.assign(Promise, { withResolvers });
}

const [port, receiver = ""] = process.argv.slice(2);

/** @param {restate.Context} context @param {{order: string}} input */
async function refund(context, input) {
  return await context.run("refund", async () => {
    const request = http.request(receiver, { method: "POST", headers: { "idempotency-key": input.order } });
    const [response] = await once(request.end(JSON.stringify(input)), "response");
    return json(response);
  });
}

const services = [restate.service({ name: "payments", handlers: { refund } })];
http2.createServer(restate.createEndpointHandler({ services })).listen(Number(port), "127.0.0.1");
