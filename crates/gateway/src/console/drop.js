// A place for files: they are dropped there, or chosen with a mouse or the keyboard. It reads none of them.

import { el } from "./dom.js";

/** `start` gets the files. The input has the id `files`, so a page has one such place. */
export function dropZone(text, start, attributes = {}) {
  const chosen = () => input.files.length > 0 && start([...input.files]);
  const input = el("input", { type: "file", id: "files", onchange: chosen, ...attributes });
  const zone = el("label", { class: "drop", for: "files" }, text, input);
  const over = (isOver) => (event) => {
    event.preventDefault();
    zone.classList.toggle("over", isOver);
  };
  zone.addEventListener("dragover", over(true));
  zone.addEventListener("dragleave", over(false));
  zone.addEventListener("drop", (event) => {
    over(false)(event);
    if (event.dataTransfer.files.length > 0) start([...event.dataTransfer.files]);
  });
  return zone;
}
