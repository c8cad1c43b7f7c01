// What an agent gets, and what it sends. Performatives are the words of FIPA-ACL: `request`, `inform`, `query-ref`,
// `propose`…
//
// What is sent leaves when the call has succeeded. The numbers that functions return are those of `host.ts`, and a
// function of the module may return them in turn.

import * as host from "./host";
import { Json, ObjectWriter } from "./json";

/** Those whose senders wait for an answer. */
const ASKING: string[] = ["request", "query-if", "query-ref", "propose", "accept-proposal", "cfp", "subscribe"];

/** A message to this agent. What it does not have is an empty text. */
export class Message {
  id: string = "";
  conversation: string = "";
  performative: string = "";
  /** An agent's name, `client:NAME`, `tool:NAME`, or `router`. */
  sender: string = "";
  /** What an answer names in `in_reply_to`. */
  replyWith: string = "";
  /** The message that this one answers. */
  inReplyTo: string = "";
  /** Any JSON value. */
  content: Json = new Json("null");

  /** Reads the message that `handle_message` gets. */
  static read(text: usize, length: i32): Message {
    const message = new Message();
    const fields = new Json(String.UTF8.decodeUnsafe(text, length)).fields();
    for (let at = 0; at + 1 < fields.length; at += 2) {
      const name = fields[at].toText();
      const value = fields[at + 1];
      if (name == "message_id") message.id = value.toText();
      else if (name == "conversation_id") message.conversation = value.toText();
      else if (name == "performative") message.performative = value.toText();
      else if (name == "sender") message.sender = value.toText();
      else if (name == "reply_with") message.replyWith = value.toText();
      else if (name == "in_reply_to") message.inReplyTo = value.toText();
      else if (name == "content") message.content = value;
    }
    if (message.replyWith == "") message.replyWith = message.id;
    return message;
  }

  /** Tells the sender something, if it waits for an answer. */
  answer(json: string): i32 {
    return ASKING.includes(this.performative) ? this.reply("inform", json) : 0;
  }

  /** Sends the sender any message. */
  reply(performative: string, json: string): i32 {
    return reply(new ObjectWriter().string("performative", performative).json("content", json));
  }
}

/** A message to an agent by its name. Further fields, such as `reply_with` or `delivery`, may follow. */
export function draft(to: string, performative: string, json: string): ObjectWriter {
  return new ObjectWriter().string("to", to).string("performative", performative).json("content", json);
}

/** Sends a message. */
export function send(draft: ObjectWriter): i32 {
  const text = String.UTF8.encode(draft.toString());
  return host.send(changetype<usize>(text), text.byteLength);
}

/** Answers the message that this call handles. The draft has no receiver. */
export function reply(draft: ObjectWriter): i32 {
  const text = String.UTF8.encode(draft.toString());
  return host.reply(changetype<usize>(text), text.byteLength);
}
