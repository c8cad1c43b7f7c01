// Texts of the node are hostile. Preact never makes markup of them; this file names the characters that would deceive a reader.

import { options } from "preact";

/** Characters of one text that are shown; more would make a phone stand still. */
export const SHOWN_CHARS_MAX = 64_000;

/** Controls, marks without width, and those that change the direction of a text. */
const INVISIBLE = /(?![\t\n])[\p{Cc}\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]/gu;
const LOOKALIKE = /[\p{Script=Cyrillic}\p{Script=Greek}]/gu;
const PLAIN = /^[ -~\n]*$/;

function named(character: string): string {
  return `⟨${character.codePointAt(0)?.toString(16).padStart(4, "0")}⟩`;
}

/** A text in which invisible characters, and Cyrillic or Greek letters within a Latin word, are shown by their numbers. */
export function visible(text: string): string {
  if (PLAIN.test(text)) return text;
  const unmixed = (word: string) => (/\p{Script=Latin}/u.test(word) ? word.replace(LOOKALIKE, named) : word);
  return text.replace(/\p{L}+/gu, unmixed).replace(INVISIBLE, named);
}

/** Passes every text node through `visible` and cuts a long one, so that no component can forget it. */
export function guardTexts(): void {
  const next = options.vnode;
  options.vnode = (vnode) => {
    // Preact keeps the content of a text node in its `props`.
    const text: unknown = vnode.props;
    if (typeof text === "string") {
      const cut = text.length > SHOWN_CHARS_MAX ? `${text.slice(0, SHOWN_CHARS_MAX)}… (truncated)` : text;
      Object.assign(vnode, { props: visible(cut) });
    }
    next?.(vnode);
  };
}
