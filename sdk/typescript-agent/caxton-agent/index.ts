// The TypeScript SDK for Bowline agents. Messages, keys, timers and tool calls take effect together when a handler
// returns, and are discarded if it throws. Contents and stored values are JSON.

/// <reference path="./host.d.ts" />
import * as host from "bowline:agent/host@1.0.0";

const EXPECTS_REPLY = new Set(["request", "query-if", "query-ref", "propose", "accept-proposal", "cfp", "subscribe"]);

/** The default export of src/agent.ts. Handlers are synchronous. */
export interface Agent<State = unknown> {
  /** A JSON value that survives upgrades, idle periods and clean restarts. Other variables do not. */
  state?: State;
  /** Runs first in each instance, before `state` is restored. */
  start?(): void;
  handle(message: Message): void;
  timer?(id: string): void;
  stop?(): void;
}

export interface Message {
  message_id: string;
  conversation_id: string;
  performative: string;
  sender: string;
  content: unknown;
  reply_with?: string;
  in_reply_to?: string;
  [field: string]: unknown;
}

export interface Draft {
  performative: string;
  to?: string;
  capability?: string;
  content?: unknown;
  [field: string]: unknown;
}

/** Throw this for a malformed message. The sender gets `not-understood`, and the message is not retried. */
export class NotUnderstood extends Error {}

export function send(draft: Draft): void {
  host.send(JSON.stringify(draft));
}

/** Replies to the message being handled. */
export function reply(draft: Draft): void {
  host.reply(JSON.stringify(draft));
}

/** Replies with `inform` if the sender expects a reply. */
export function answer(message: Message, content: unknown): void {
  if (EXPECTS_REPLY.has(message.performative)) reply({ performative: "inform", content });
}

/** The address for a later reply. Store it, then call `send({ ...asker, performative, content })`. */
export function asker(message: Message): { to: string; in_reply_to: string; conversation_id: string } {
  const in_reply_to = message.reply_with ?? message.message_id;
  return { to: message.sender, in_reply_to, conversation_id: message.conversation_id };
}

/** Calls a tool. The result is a message from `tool:NAME` whose `in_reply_to` is the returned id. */
export function callTool(tool: string, parameters: unknown = null): string {
  return host.toolCall(JSON.stringify({ tool, arguments: parameters }));
}

/** Returns the timer's id as a string, because a number cannot hold its 63 bits. */
export function setTimer(delayMs: number): string {
  return host.timerSet(BigInt(Math.ceil(delayMs))).toString();
}

export function cancelTimer(id: string): void {
  host.timerCancel(BigInt(id));
}

export function store(key: string, value: unknown): void {
  host.store(key, new TextEncoder().encode(JSON.stringify(value ?? null)));
}

export function load<T>(key: string): T | undefined {
  return optional(() => JSON.parse(new TextDecoder().decode(host.load(key))));
}

export function remove(key: string): void {
  optional(() => host.remove(key));
}

export function keys(prefix = ""): string[] {
  return host.keys(prefix);
}

/** A variable of the manifest, or CAXTON_AGENT_ID, CAXTON_AGENT_NAME or CAXTON_TENANT_ID. */
export function environment(name: string): string | undefined {
  return optional(() => host.environment(name));
}

function optional<T>(call: () => T): T | undefined {
  try {
    return call();
  } catch (error) {
    if ((error as { payload?: unknown }).payload === "not-found") return undefined;
    throw error;
  }
}
