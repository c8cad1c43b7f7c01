// Shows, sets and ends a person's delegation: one's own, or anyone's for an administrator.

import { get, put, remove } from "../../api/client";
import { momentOf } from "../../ui/format";
import { Action, Field, Form, requireUnchanged, type Values } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Empty, Time } from "../../ui/values";
import { type Actor, everyone, PersonSelect } from "./actor";

export function Delegation({ who, person: { id, name } }: { who: Actor; person: { id: string; name: string } }) {
  const whom = id === who.me?.id ? "you" : name;
  const load = async () => {
    const [{ data }, people] = await Promise.all([get("approvals/users/{id}", { id }, who), everyone(who)]);
    return { delegate: "login" in data ? data.delegate : undefined, others: people.filter((one) => one.id !== id) };
  };
  const set = ({ userId = "", from, until = "" }: Values) =>
    put(
      "approvals/users/{id}/delegate",
      { id },
      { userId, from: from && momentOf(from).toISOString(), until: momentOf(until).toISOString() },
      who,
    );
  return (
    <Loaded load={load}>
      {({ delegate, others }, again) => {
        const change = async (write: () => Promise<unknown>) => {
          requireUnchanged(delegate, (await load()).delegate);
          await write().then(again);
        };
        if (delegate && Date.parse(delegate.until) > Date.now()) {
          return (
            <div class="actions">
              <span>
                {others.find((one) => one.id === delegate.id)?.name ?? "A deactivated person"} decides for {whom}{" "}
                {delegate.from && (
                  <>
                    from <Time at={delegate.from} />{" "}
                  </>
                )}
                until <Time at={delegate.until} />.
              </span>
              <Action text="End the delegation" run={() => change(() => remove("approvals/users/{id}/delegate", { id }, who))} />
            </div>
          );
        }
        if (others.length === 0) return <Empty>The organization has no other person.</Empty>;
        return (
          <Form actions={{ Delegate: (values) => change(() => set(values)) }}>
            <PersonSelect label={`Who decides for ${whom}`} people={others} />
            <Field label="From (optional)" name="from" type="datetime-local" />
            <Field label="Until" name="until" type="datetime-local" required />
          </Form>
        );
      }}
    </Loaded>
  );
}
