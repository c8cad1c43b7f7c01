// A story's spans on a common time axis. Each row leads to its step.

import { elapsed, type Span, toneOf } from "./spans";

const TICKS = [0, 0.25, 0.5, 0.75, 1];

export function showStep(index: number): void {
  const step = document.getElementById(`step-${index + 1}`);
  step?.scrollIntoView();
  step?.focus({ preventScroll: true });
}

export function TimeChart({ spans, start, end }: { spans: Span[]; start: number; end: number }) {
  const percent = (milliseconds: number): string => `${(100 * milliseconds) / Math.max(end - start, 1)}%`;
  return (
    <figure class="time-chart" aria-label="Time chart">
      <div class="axis" aria-hidden="true">
        <div>
          {(end > start ? TICKS : [0]).map((share) => (
            <span key={share}>{elapsed(share * (end - start))}</span>
          ))}
        </div>
      </div>
      <ol>
        {spans.map((span) => (
          <li class={toneOf(span.state)}>
            <button type="button" class="plain" onClick={() => showStep(span.step)}>
              {span.label}
            </button>
            <div class="track">
              <span class="unseen">starts after {elapsed(span.start - start)}</span>
              <i style={{ left: percent(span.start - start), width: percent(span.end - span.start) }} />
            </div>
            <span class="result">
              <strong>{span.state}</strong> {span.end > span.start && elapsed(span.end - span.start)}
            </span>
          </li>
        ))}
      </ol>
    </figure>
  );
}
