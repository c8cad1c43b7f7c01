// A check in this browser as it goes on: its verdict, and each step.

import type { Report } from "bowline-ves/verifier";
import { useRef, useState } from "preact/hooks";
import type { Progress } from "../verify/evidence";
import { type Step, stepsOf, verdictOf } from "../verify/steps";
import { Action } from "./forms";
import { type Children, Folded, Link, Problem, State } from "./values";

const SAID = { done: "done", wrong: "failed", open: "not proven", unable: "not checked", warning: "warning" };

export type Run = (progress: Progress) => Promise<Report>;

/** `start` runs a check, and `report` shows the latest one. */
export function useCheck() {
  const [state, setState] = useState<{ percent?: number; report?: Report; error?: unknown } | undefined>(undefined);
  const latest = useRef<Run | undefined>(undefined);
  const start = async (run: Run) => {
    latest.current = run;
    const set = (next: typeof state) => latest.current === run && setState(next);
    set({});
    try {
      set({ report: await run((percent) => set({ percent })) });
    } catch (error) {
      set({ error });
    }
  };
  const verdict = state?.report && verdictOf(state.report);
  const result = state?.report?.status;
  const report = (
    <>
      <div class="verdict" role="status">
        {verdict && <strong class={`state ${verdict.kind}`}>{verdict.text}</strong>}
        {result && (
          <p>
            Status of the request: <State is={result} />
          </p>
        )}
        {state?.error !== undefined ? <Problem error={state.error} /> : state && !verdict && <State is="checking" />}
      </div>
      {verdict && <p>{verdict.meaning}</p>}
      {state?.percent !== undefined && <p>{state.percent} % read</p>}
      {state?.report && (
        <ol class="steps">
          {stepsOf(state.report).map((step) => (
            <StepItem step={step} />
          ))}
        </ol>
      )}
      {state && <Unauthenticated />}
    </>
  );
  return { start, report };
}

function StepItem({ step: { text, status, detail, path = [] } }: { step: Step }) {
  return (
    <li class={status}>
      <State is={SAID[status]} /> {text.replace(/`([^`]*)`/g, "“$1”")}
      {detail && <p class="detail">{detail}</p>}
      {path.length > 0 && (
        <Folded summary="The leaf, its siblings, and the root">
          <ol>
            {path.map((hash) => (
              <li>
                <code>{hash}</code>
              </li>
            ))}
          </ol>
        </Folded>
      )}
    </li>
  );
}

function Unauthenticated() {
  if (isSecureContext) return null;
  return (
    <p class="problem">
      This page was loaded over plain HTTP, so it is not authenticated: whoever is between you and the node could have changed it.
      Check the same files with <code>bowline verify</code>.
    </p>
  );
}

/** The button for a check of what a page shows; further buttons stand beside it. */
export function CheckHere({ text = "Verify in this browser", run, children }: { text?: string; run: Run } & Children) {
  const { start, report } = useCheck();
  return (
    <>
      <div class="actions">
        <Action text={text} run={() => start((show) => run(show))} />
        {children}
        <Link to="check">Verify files with trusted keys</Link>
      </div>
      {report}
    </>
  );
}
