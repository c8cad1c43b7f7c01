// The person's Casper Wallet, an extension of the browser that holds the key and asks the person before it signs.
// Without it, the person signs a text elsewhere and enters the signature.

import { Field, Form, type Outcome } from "../ui/forms";
import { Copyable, Id } from "../ui/values";

const REFUSED = "The request was declined in the wallet.";

interface Wallet {
  isConnected(): Promise<boolean>;
  requestConnection(): Promise<boolean>;
  getActivePublicKey(): Promise<string | undefined>;
  signMessage(text: string, key: string): Promise<{ cancelled: boolean; signatureHex: string }>;
}

type Provider = { (): Wallet; new (): Wallet };

const provider = () => (globalThis as { CasperWalletProvider?: Provider }).CasperWalletProvider;

/** Whether the browser has the extension, which comes some time after the page. */
export function hasWallet(): boolean {
  return typeof provider() === "function";
}

function wallet(): Wallet {
  const make = provider() as Provider;
  // A function without a prototype makes its object by being called.
  return make.prototype === undefined ? make() : new make();
}

/** The public key that the person has chosen in the wallet. */
export async function keyOfWallet(): Promise<string> {
  const there = wallet();
  const key = (await there.isConnected()) || (await there.requestConnection()) ? await there.getActivePublicKey() : undefined;
  if (!key) throw new Error(REFUSED);
  return key;
}

/** The wallet's signature of a text, in hex. */
export async function signedByWallet(text: string, key: string): Promise<string> {
  const { cancelled, signatureHex } = await wallet().signMessage(text, key);
  if (cancelled) throw new Error(REFUSED);
  return signatureHex;
}

interface Props {
  text: string;
  publicKey: string;
  verb: string;
  onSigned: (signature: string) => Outcome;
}

export function SignElsewhere({ text, publicKey, verb, onSigned }: Props) {
  return (
    <Form stacked label="Wallet signature" actions={{ [verb]: ({ signature = "" }) => onSigned(signature) }}>
      <p>
        Sign this text as a message with the key <Id of={publicKey} length={16} />.
      </p>
      <Copyable text={text} />
      <Field label="Signature" name="signature" required />
    </Form>
  );
}
