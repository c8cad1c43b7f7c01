// Remembers that a passkey was used in this browser, so that a link can ask for it as soon as the session has expired.

import { base } from "./connection";

const storageKey = (): string => `bowline passkey ${base().pathname}`;

export const passkeyHint = {
  isSet: (): boolean => localStorage.getItem(storageKey()) !== null,
  set: (): void => localStorage.setItem(storageKey(), "used"),
  clear: (): void => localStorage.removeItem(storageKey()),
};
