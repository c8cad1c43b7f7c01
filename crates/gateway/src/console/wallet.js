// The person's Casper Wallet, an extension of the browser that holds the key and asks the person before it signs.
// Without it, the person signs a text elsewhere and enters the signature.

import { copyable, el, field, id } from "./dom.js";

const REFUSED = "The wallet was not allowed to do that.";

/** Whether the browser has the extension, which comes some time after the page. */
export function hasWallet() {
  return typeof globalThis.CasperWalletProvider === "function";
}

function wallet() {
  const { CasperWalletProvider: Provider } = globalThis;
  // A function without a prototype makes its object by being called.
  return Provider.prototype === undefined ? Provider() : new Provider();
}

/** The public key that the person has chosen in the wallet. */
export async function keyOfWallet() {
  const there = wallet();
  const key = (await there.isConnected()) || (await there.requestConnection()) ? await there.getActivePublicKey() : undefined;
  if (!key) throw new Error(REFUSED);
  return key;
}

/** The wallet's signature of a text, in hex. */
export async function signedByWallet(text, key) {
  const { cancelled: isRefused, signatureHex: signature } = await wallet().signMessage(text, key);
  if (isRefused) throw new Error(REFUSED);
  return signature;
}

/** A text to sign with a wallet that is not in this browser, and the field for what it answers. */
export function toSign(text, key) {
  return [
    el("p", {}, "Sign this text as a message with the key ", id(key, 16), "."), copyable(text),
    field("What the wallet answers", "signature", "", { required: true }),
  ];
}
