// Messages about approvals: a person's address and topics, and the organization's sender.

import { useState } from "preact/hooks";
import { address, get, put, remove, session } from "../../api/client";
import { verbatim, writeExact } from "../../api/json";
import type { ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { Action, Checkbox, confirmed, Field, Form, requireUnchanged, Select, TextArea, type Values } from "../../ui/forms";
import { CommandLine, Heading, Link, State } from "../../ui/values";
import { TenantChoice } from "../tenant";
import { type Actor, actorPage } from "./actor";

const TOPICS = [
  ["waiting", "A request needs my decision"],
  ["asked", "I am assigned as a reviewer"],
  ["late", "A request waiting for me is overdue"],
  ["decided", "My request is decided"],
] as const;
const CHANNELS = [
  ["email", "Email"],
  ["rest", "Webhook"],
  ["slack", "Slack"],
  ["discord", "Discord"],
  ["telegram", "Telegram"],
  ["pagerduty", "PagerDuty"],
  ["nats", "NATS"],
  ["mcp", "MCP server"],
] as const;

/** Whether the node lets the actor set how messages go. */
async function isAdministrator(who: Actor): Promise<boolean> {
  if (who.me) return who.me.roles.includes("ADMIN");
  const { permissions, store_ids } = await get("/session", {}, { signal: who.signal });
  return permissions.includes("admin") && store_ids.length === 0;
}

export const mailbox = actorPage({
  title: "Notifications",
  load: async (who) => ({
    own: who.me && (await get("approvals/messages/me", {}, who)),
    sender: (await isAdministrator(who)) ? await get("approvals/messages/sender", {}, who) : undefined,
  }),
  View: ({ data: { who, own, sender } }) => (
    <>
      <Heading text="Notifications" />
      <TenantChoice tenants={who.tenants} />
      {own ? (
        <Own who={who} chosen={own.data} />
      ) : (
        <p>
          <Link to="person" with={{ organization: who.organization }}>
            Sign in as a person
          </Link>{" "}
          to receive notifications.
        </p>
      )}
      {sender && <Sender key={JSON.stringify(sender.data)} who={who} sender={sender.data} />}
      {session.isOpen && (
        <p>
          <Link to="deliveries">View notification deliveries</Link>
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
    if (about.length === 0) return "Select at least one notification type.";
    await put("approvals/messages/me", {}, { email: values.email ?? "", about }, who).then(reload);
  };
  return (
    <>
      <h2>Your notifications</h2>
      <p>
        {chosen ? (
          <>
            <State is="active" /> Notifications are sent to {chosen.email}.
          </>
        ) : (
          "You are not subscribed."
        )}
      </p>
      <Form stacked actions={{ [chosen ? "Save" : "Subscribe"]: choose }}>
        <Field label="Email address" name="email" value={chosen?.email} type="email" required autoComplete="email" />
        <fieldset>
          <legend>Notify me when</legend>
          {TOPICS.map(([topic, told]) => (
            <Checkbox key={topic} label={told} name={topic} checked={chosen?.about?.includes(topic) ?? true} />
          ))}
        </fieldset>
      </Form>
      {chosen && <Action text="Unsubscribe" run={() => remove("approvals/messages/me", {}, who).then(reload)} />}
      <p class="quiet">
        At most one notification is sent every 15 minutes. Its link opens the request, and never decides anything.
      </p>
    </>
  );
}

function Sender({ who, sender }: { who: Actor; sender: ApprovalSchema["MessageSender"] | null }) {
  const [channel, setChannel] = useState(sender?.actionType ?? "email");
  const settings =
    channel === sender?.actionType ? sender.config : channel === "rest" ? { url: "https://hooks.example/approvals" } : {};
  const set = async ({ config = "{}" }: Values) => {
    requireUnchanged(sender, (await get("approvals/messages/sender", {}, who)).data);
    await put("approvals/messages/sender", {}, { actionType: channel, config: verbatim(config) as never }, who).then(reload);
  };
  const end = async () => {
    if (
      !(await confirmed(
        "Disable the organization's notifications?",
        "Nothing is sent until a channel is set up again. Subscriptions are kept.",
        "Disable notifications",
      ))
    )
      return;
    await remove("approvals/messages/sender", {}, who).then(reload);
  };
  return (
    <>
      <h2>Organization channel</h2>
      <p>
        {sender ? (
          <>
            <State is="active" /> Subscribers receive notifications.
          </>
        ) : (
          "Notifications are disabled. Choose a channel to enable them."
        )}
      </p>
      <Form actions={{ [sender ? "Update channel" : "Enable notifications"]: set }}>
        <Select label="Channel" name="actionType" options={CHANNELS} value={channel} onChange={setChannel} />
        <TextArea
          key={channel}
          label="Settings (same format as a trigger action)"
          name="config"
          rows={4}
          value={writeExact(settings, 2)}
        />
      </Form>
      {sender && <Action text="Disable notifications…" dangerous run={end} />}
    </>
  );
}
