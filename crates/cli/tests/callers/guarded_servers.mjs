// Reads a file of the guarded filesystem server with the official MCP SDK for TypeScript.

import assert from "node:assert/strict";
import { Client } from "@modelcontextprotocol/sdk/client/index.js";
import { StreamableHTTPClientTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";

const client = new Client({ name: "test", version: "1" });
const requestInit = { headers: { authorization: `Bearer ${process.env.AGENT_KEY}` } };
await client.connect(new StreamableHTTPClientTransport(new URL(`${process.env.URL}/api/v1/mcp`), { requestInit }));

const { tools } = await client.listTools();
assert.ok(tools.find((tool) => tool.name === "files_read_text_file").inputSchema.required.includes("path"));

async function read(path) {
  for (;;) {
    const result = await client.callTool({ name: "files_read_text_file", arguments: { path, idempotency_key: path } });
    if (!["waiting", "running"].includes(result.structuredContent?.state)) return result;
  }
}

assert.match((await read("plan.txt")).content[0].text, /Friday or Monday/);
// The server reports this like any other error, but a read-only tool cannot have had an effect.
const missing = await read("missing.txt");
assert.equal(missing.structuredContent.state, "failed");
assert.match(missing.content[0].text, /ENOENT/);
await assert.rejects(client.callTool({ name: "files_move_file", arguments: {} }), /unknown tool/);
await client.close();
