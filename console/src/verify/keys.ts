// Which of the keys that a person knows has signed a receipt: a pasted key has no name, and a receipt names its key.

import { type Receipt, type SequencerKeys, VerificationError } from "bowline-ves";
import { isSigned, unhex } from "bowline-ves/signing";

/** The one of these keys that signed the receipt's hash, under the name that the receipt gives it. */
export async function keysFor(receipt: Receipt, known: string[]): Promise<SequencerKeys> {
  for (const key of known.map((text) => unhex(text, 32))) {
    if (await isSigned(key, unhex(receipt.receiptHash, 32), unhex(receipt.sequencerSignature, 64))) {
      return new Map([[`${receipt.sequencerId}:${receipt.sequencerKeyVersion}`, key]]);
    }
  }
  throw new VerificationError("the sequencer's signature over the receipt is invalid or was made with a different key");
}
