// One sentence about a verified erasure.

import type { Erasure } from "bowline-ves";

export function describeErasure({ sequenceNumber, erasedAt, requestedBy, reason }: Erasure): string {
  return `The payload of event ${sequenceNumber} was erased at ${erasedAt} by ${requestedBy}: ${reason}`.replace(
    /\p{Control}/gu,
    " ",
  );
}
