// One call of a named action: its state, arguments and result, and what an administrator can do about it.

import { address, get, post } from "../../api/client";
import { unless } from "../../api/error";
import { getBranch, inOrganization } from "../../api/stories";
import { page, reload } from "../../frame/page";
import { shell } from "../../ui/format";
import { Action, confirmed } from "../../ui/forms";
import { Facts } from "../../ui/lists";
import { CommandLine, Heading, Id, Json, Link, Sentence, Time } from "../../ui/values";
import { isFixedBy, ProblemCard } from "../stories/Problems";
import { loadOrganization, requireOrganization } from "./actions";
import { Caller, CallState, problemOf } from "./CallTable";

const CANCELLABLE = ["awaiting_approval", "waiting", "running", "failed"];

export const call = page({
  title: "Call",
  everySecs: 2,
  async load(visit) {
    const { id } = visit.parameters;
    const { access, tenant: chosen } = await loadOrganization(visit);
    const tenant = requireOrganization(chosen);
    const { data: found } = await get("calls/{id}", { id }, inOrganization(tenant, visit));
    // Only its story knows whether a call is to be retried, resolved or cancelled.
    const needsAttention = ["failed", "unknown"].includes(found.state);
    const story = needsAttention ? await unless([404], getBranch(id, tenant, visit)) : undefined;
    return { access, tenant, found, problem: story?.problems?.find((problem) => problem.id === found.id) };
  },
  View({ data: { access, tenant, found, problem } }) {
    const { id, state } = found;
    const options = inOrganization(tenant);
    const reason = problemOf(found);
    const retry = async (): Promise<void> => {
      await post("calls/{id}/retry", { id }, undefined, options);
      await reload();
    };
    const cancel = async (): Promise<void> => {
      const cost = "It is not sent again, but an attempt that is in flight can still succeed.";
      if (!(await confirmed("Cancel this call?", cost, "Cancel call", { isDangerous: true }))) return;
      await post("calls/{id}/cancel", { id }, {}, options);
      await reload();
    };
    return (
      <>
        <Heading text={`Call of ${found.action}`}>
          <CallState state={state} />
        </Heading>
        {problem && <ProblemCard problem={problem} tenant={tenant} access={access} onDone={reload} />}
        {!problem && reason && (
          <p class="notice">
            <Sentence text={reason} />
          </p>
        )}
        <Facts
          of={{
            Action: (
              <Link to="action" with={{ name: found.action, tenant_id: tenant }}>
                {found.action}
              </Link>
            ),
            Caller: <Caller caller={found.caller} name={found.caller_name} />,
            Requested: <Time at={found.created_at} />,
            "Last change": <Time at={found.updated_at} />,
            Attempts: found.attempts,
            "HTTP status": found.http_status,
            Call: <Id of={id} />,
          }}
        />
        <div class="actions">
          {access.isAdmin && problem && isFixedBy(problem, "retry") && <Action text="Retry" run={retry} />}
          {access.isAdmin && CANCELLABLE.includes(state) && <Action text="Cancel call…" dangerous run={cancel} />}
          {found.approval_id && (
            <Link to="approval" with={{ id: found.approval_id, organization: tenant }}>
              View approval
            </Link>
          )}
          <Link to="story" with={{ id, tenant_id: tenant }}>
            View story
          </Link>
        </div>
        <h2>Arguments</h2>
        <Json value={found.arguments} name="arguments" />
        <h2>Result</h2>
        {found.result_truncated && <p class="notice">This is only the beginning of the response.</p>}
        <Json value={found.result} name="result" />
        <CommandLine
          command={shell`bowline calls show ${id} --organization ${tenant}`}
          url={address("calls/{id}", { id })}
          headers={options.headers}
        />
      </>
    );
  },
});
