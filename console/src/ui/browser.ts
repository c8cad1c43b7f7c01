// What the page asks of the browser: the clipboard, saving a file, and a text for screen readers.

import { Store } from "../store";

export const announcement = new Store("");

export async function copy(text: string): Promise<void> {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // A page that came over plain http has no clipboard of its own.
    const write = (event: ClipboardEvent) => {
      event.clipboardData?.setData("text/plain", text);
      event.preventDefault();
    };
    document.addEventListener("copy", write, { once: true });
    document.execCommand("copy");
  }
  announcement.set("Copied");
}

export function save(file: Blob, name: string): void {
  const href = URL.createObjectURL(file);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 10_000);
}

/** The media query of `narrow.css`. */
export const NARROW = "(max-width: 60rem)";
