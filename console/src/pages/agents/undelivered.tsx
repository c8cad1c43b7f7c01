// Messages to agents that were given up: lists them with their reasons, sends them again, and deletes them.

import { address, get, post } from "../../api/client";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { count, some } from "../../ui/format";
import { Action, confirmed, Field, Filters } from "../../ui/forms";
import { Pages, Table } from "../../ui/lists";
import { CommandLine, Folded, Heading, Json, Link, Sentence, State, Time } from "../../ui/values";
import { Party } from "./hops";

const PAGE = 50;
/** Messages that are counted for a question. */
const COUNTED_MAX = 1_000;

type Choice = Schema["AgentLettersRequest"];

/** The chosen messages in words, with their number. */
async function named({ agent, message_ids }: Choice): Promise<string> {
  if (message_ids) return "this message";
  let total = 0;
  let cursor: string | undefined;
  do {
    const { data, next } = await get("agent-dead-letters", { agent, cursor, limit: 100 });
    total += data.length;
    cursor = data.length > 0 ? (next ?? undefined) : undefined;
  } while (cursor !== undefined && total < COUNTED_MAX);
  return `${cursor === undefined ? some(total, "message", "messages") : `${count(total)} or more messages`} to ${agent ?? "all agents"}`;
}

async function sendAgain(choice: Choice) {
  const cost = "The messages are resent unchanged. Partly completed work may be repeated.";
  if (!choice.message_ids && !(await confirmed(`Send ${await named(choice)} again?`, cost, "Send"))) return;
  return `${some((await post("agent-dead-letters/retry", {}, choice)).count, "message", "messages")} requeued.`;
}

async function discard(choice: Choice) {
  if (!(await confirmed(`Delete ${await named(choice)}?`, "The content is permanently deleted.", "Delete"))) return;
  await post("agent-dead-letters/delete", {}, choice);
  await reload();
}

export const undelivered = page({
  title: "Undelivered messages",
  load: (visit) =>
    get("agent-dead-letters", { agent: visit.parameters.agent, cursor: visit.parameters.cursor, limit: PAGE }, visit),
  View({ data: { data, next }, parameters }) {
    const { agent } = parameters;
    const all = agent === undefined ? { all: true } : { agent };
    return (
      <>
        <Heading text="Undelivered messages" />
        <Filters to="undelivered">
          <Field label="Agent" name="agent" value={agent} />
        </Filters>
        {data.length > 0 && (
          <div class="actions">
            <Action text="Resend all…" run={() => sendAgain(all)} />
            <Action text="Delete all…" dangerous run={() => discard(all)} />
          </div>
        )}
        <Table
          caption="Messages, newest first"
          rows={data}
          keyOf={(one) => `${one.message_id} ${one.agent}`}
          empty="None."
          columns={{
            Message: (one) => (
              <Link to="message" with={{ id: one.message_id }}>
                {one.performative}
              </Link>
            ),
            To: (one) => <Party name={one.agent} />,
            From: (one) => <Party name={one.sender} />,
            Reason: (one) => (
              <>
                <State is={one.reason.replaceAll("_", " ")} /> <Sentence text={one.problem} />
              </>
            ),
            Attempts: (one) => count(one.attempts),
            "Failed at": (one) => <Time at={one.died_at} />,
            Content: (one) => (
              <Folded summary="Content">
                <Json value={one.content} name="content" />
              </Folded>
            ),
            Actions: ({ message_id }) => (
              <div class="actions">
                <Action text="Resend" run={() => sendAgain({ message_ids: [message_id] })} />
                <Action text="Delete…" dangerous run={() => discard({ message_ids: [message_id] })} />
              </div>
            ),
          }}
        />
        <Pages to="undelivered" parameters={parameters} next={data.length === PAGE ? next : undefined} />
        <CommandLine command="bowline agent dead-letters list" url={address("agent-dead-letters", { agent })} />
      </>
    );
  },
});
