// Confirms the step that the person has just taken. It takes the focus, because the button that they pressed is usually gone.

import { useEffect, useRef } from "preact/hooks";
import type { ApprovalSchema } from "../../api/types";
import { Link } from "../../ui/values";
import type { Actor } from "./actor";

type Transition = ApprovalSchema["AllowedTransition"];

const SENTENCES: Partial<Record<Transition["intent"], string>> = {
  submit: "You submitted this request.",
  approve: "Your approval was recorded.",
  reject: "Your rejection was recorded.",
  cancel: "You cancelled this request.",
  return: "You sent this request back.",
};

export function DecisionNotice({ who, taken, next }: { who: Actor; taken: Transition; next?: ApprovalSchema["Approval"] }) {
  const notice = useRef<HTMLDivElement>(null);
  useEffect(() => {
    scrollTo(0, 0);
    notice.current?.focus();
  }, [taken]);
  return (
    <div ref={notice} class="notice success" role="status" tabIndex={-1}>
      <strong>{SENTENCES[taken.intent] ?? `Your decision “${taken.name}” was recorded.`}</strong>
      <p>
        {who.me && next ? (
          <Link to="approval" with={{ id: next.id }}>
            Next request: {next.title}
          </Link>
        ) : (
          <Link to="approvals" with={who.kept}>
            Back to the list
          </Link>
        )}
      </p>
    </div>
  );
}
