// The last commitment of each stream that a check in this browser has proven. A later check must continue it, so a node that
// rewrites its history is caught although it signs the new one with the same key.

import { type Commitment, type Stream, VerificationError } from "bowline-ves";
import { bare, type Steps } from "./steps";

export interface Checkpoint {
  /** The number of the last event that it covers. */
  end: number;
  stateRoot: string;
}

export interface Checkpoints {
  get(stream: Stream): Checkpoint | undefined;
  set(stream: Stream, checkpoint: Checkpoint): void;
}

/** Holds a chain of verified commitments of one stream against its checkpoint, and moves the checkpoint to their end. */
export async function ofCheckpoint(
  chain: readonly Commitment[],
  checkpoints: Checkpoints | undefined,
  steps: Steps,
): Promise<void> {
  const ordered = chain.toSorted((left, right) => left.sequence_end - right.sequence_end);
  const [first, last] = [ordered[0], ordered.at(-1)];
  if (checkpoints === undefined || first === undefined || last === undefined) return;
  const known = checkpoints.get(last);
  if (known !== undefined) {
    if (known.end < first.sequence_start - 1 || known.end > last.sequence_end) {
      return steps.open(`These commitments do not reach event ${known.end}, where your last check of this stream ended.`);
    }
    await steps.take("The stream continues the history that you checked last", () => {
      const isKept = (one: Commitment) =>
        (one.sequence_end === known.end && bare(one.new_state_root) === known.stateRoot) ||
        (one.sequence_start === known.end + 1 && bare(one.prev_state_root) === known.stateRoot);
      if (!chain.some(isKept))
        throw new VerificationError(`events 1 to ${known.end} had the state root ${known.stateRoot}, which has since changed`);
      return `state root ${known.stateRoot} at event ${known.end}`;
    });
  }
  checkpoints.set(last, { end: last.sequence_end, stateRoot: bare(last.new_state_root) });
}
