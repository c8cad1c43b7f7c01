// Messages about approvals: a person's address and topics, and the organization's sender.

import { useState } from "preact/hooks";
import { address, get, put, remove, session } from "../../api/client";
import { verbatim, writeExact } from "../../api/json";
import type { ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { Action, Checkbox, confirmed, Field, Form, Select, TextArea, type Values } from "../../ui/forms";
import { CommandLine, Heading, Link, State } from "../../ui/values";
import { TenantChoice } from "../tenant";
import { type Actor, actorPage } from "./actor";

const TOPICS = [
  ["waiting", "An approval waits for your decision"],
  ["asked", "You are asked to look at one"],
  ["late", "One that waits for you is late"],
  ["decided", "Your request was decided"],
] as const;
const CHANNELS = [
  ["email", "by email"],
  ["rest", "to a web server of yours"],
  ["slack", "by Slack"],
  ["discord", "by Discord"],
  ["telegram", "by Telegram"],
  ["pagerduty", "by PagerDuty"],
  ["nats", "by NATS"],
  ["mcp", "to an MCP server"],
] as const;

/** Whether the node lets the actor set how messages go. */
async function isAdministrator(who: Actor): Promise<boolean> {
  if (who.me) return who.me.roles.includes("ADMIN");
  const { permissions, store_ids } = await get("/session", {}, { signal: who.signal });
  return permissions.includes("admin") && store_ids.length === 0;
}

export const mailbox = actorPage({
  title: "Messages about approvals",
  load: async (who) => ({
    own: who.me && (await get("approvals/messages/me", {}, who)),
    sender: (await isAdministrator(who)) ? await get("approvals/messages/sender", {}, who) : undefined,
  }),
  View: ({ data: { who, own, sender } }) => (
    <>
      <Heading text="Messages about approvals" />
      <TenantChoice tenants={who.tenants} />
      {own ? (
        <Own who={who} chosen={own.data} />
      ) : (
        <p>
          <Link to="person" with={{ organization: who.organization }}>
            Sign in as a person
          </Link>{" "}
          to get messages.
        </p>
      )}
      {sender && <Sender who={who} sender={sender.data} />}
      {session.isOpen && (
        <p>
          <Link to="deliveries">What became of each message</Link>
        </p>
      )}
      <CommandLine
        command="bowline approvals messages ADDRESS --about waiting,late"
        url={address(own ? "approvals/messages/me" : "approvals/messages/sender")}
        headers={who.headers}
      />
    </>
  ),
});

function Own({ who, chosen }: { who: Actor; chosen: ApprovalSchema["Mailbox"] | null }) {
  const choose = async (values: Values) => {
    const about = TOPICS.map(([topic]) => topic).filter((topic) => values[topic]);
    if (about.length === 0) return "Choose what you want to be told.";
    await put("approvals/messages/me", {}, { email: values.email ?? "", about }, who).then(reload);
  };
  return (
    <>
      <h2>To you</h2>
      <p>
        {chosen ? (
          <>
            <State is="active" /> Messages go to {chosen.email}.
          </>
        ) : (
          "You get no messages."
        )}
      </p>
      <Form stacked actions={{ [chosen ? "Save" : "Get messages"]: choose }}>
        <Field label="Email address" name="email" value={chosen?.email} type="email" required autoComplete="email" />
        <fieldset>
          <legend>Tell me when</legend>
          {TOPICS.map(([topic, told]) => (
            <Checkbox key={topic} label={told} name={topic} checked={chosen?.about?.includes(topic) ?? true} />
          ))}
        </fieldset>
      </Form>
      {chosen && <Action text="Get no messages" run={() => remove("approvals/messages/me", {}, who).then(reload)} />}
      <p class="quiet">You get one message in 15 minutes at most. It has no link: sign in to decide.</p>
    </>
  );
}

function Sender({ who, sender }: { who: Actor; sender: ApprovalSchema["MessageSender"] | null }) {
  const [channel, setChannel] = useState(sender?.actionType ?? "email");
  const settings =
    channel === sender?.actionType ? sender.config : channel === "rest" ? { url: "https://hooks.example/approvals" } : {};
  const set = ({ config = "{}" }: Values) =>
    put("approvals/messages/sender", {}, { actionType: channel, config: verbatim(config) as never }, who).then(reload);
  const end = async () => {
    if (
      !(await confirmed(
        "End the organization's messages?",
        "No person gets a message until a way is set again. What people have chosen is kept.",
        "End them",
      ))
    )
      return;
    await remove("approvals/messages/sender", {}, who).then(reload);
  };
  return (
    <>
      <h2>Of the organization</h2>
      <p>
        {sender ? (
          <>
            <State is="active" /> People who have chosen an address get messages.
          </>
        ) : (
          "It sends no messages: set how they go."
        )}
      </p>
      <Form actions={{ [sender ? "Change it" : "Send messages"]: set }}>
        <Select label="They go" name="actionType" options={CHANNELS} value={channel} onChange={setChannel} />
        <TextArea
          key={channel}
          label="Settings, as the action of a trigger has them"
          name="config"
          rows={4}
          value={writeExact(settings, 2)}
        />
      </Form>
      {sender && <Action text="End them…" dangerous run={end} />}
    </>
  );
}
