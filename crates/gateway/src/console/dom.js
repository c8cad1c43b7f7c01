// Elements, texts and times. What comes from the node is hostile text: it only ever becomes a text node, and characters that would
// turn or hide the text around them are shown by their numbers.

const SVG = "http://www.w3.org/2000/svg";
/** Controls, marks without width, and those that change the direction of a text. */
const INVISIBLE = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]/g;

/** A text without invisible characters. */
export function visible(text) {
  return String(text).replace(INVISIBLE, (character) => `⟨${character.charCodeAt(0).toString(16).padStart(4, "0")}⟩`);
}

/** An element. Attributes that are `undefined`, `null` or `false` are left out; `onclick` and such are listeners. */
export function el(tag, attributes = {}, ...children) {
  return filled(document.createElement(tag), attributes, children);
}

/** An element of a drawing. */
export function svg(tag, attributes = {}, ...children) {
  return filled(document.createElementNS(SVG, tag), attributes, children);
}

function filled(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || value === null || value === false) continue;
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...nodes(children));
  return element;
}

/** Puts these children in the place of the present ones. */
export function fill(element, ...children) {
  element.replaceChildren(...nodes(children));
  return element;
}

/** Whether an element is in use: it has the focus, or selected text. Then it must not be replaced. */
export function isInUse(element) {
  const selection = getSelection();
  return element.contains(document.activeElement) || (!selection.isCollapsed && element.contains(selection.anchorNode));
}

function nodes(children) {
  const present = children.flat(Infinity).filter((child) => child !== undefined && child !== null && child !== false);
  return present.map((child) => (child instanceof Node ? child : document.createTextNode(visible(child))));
}

/** Loads the present page again, after a change that it is about. */
export function reload() {
  dispatchEvent(new Event("hashchange"));
}

/** A place of the page: `#/NAME?PARAMETERS`. */
export function place(name, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null && value !== "");
  const query = new URLSearchParams(given.map(([key, value]) => [key, String(value)])).toString();
  return `#/${name}${query === "" ? "" : `?${query}`}`;
}

export function link(text, name, parameters) {
  return el("a", { href: place(name, parameters) }, text);
}

const DAY_TIME = new Intl.DateTimeFormat("sv-SE", { dateStyle: "short", timeStyle: "medium" });

/** A time of the API in local time; its title has it in UTC. */
export function time(text) {
  if (!text) return "–";
  const date = new Date(text);
  if (Number.isNaN(date.getTime())) return String(text);
  return el("time", { datetime: text, title: `${date.toISOString()} (UTC)` }, DAY_TIME.format(date));
}

/** The difference between local time and UTC, as `UTC+01:00`. */
export function zone(date = new Date()) {
  const minutes = -date.getTimezoneOffset();
  const two = (number) => String(number).padStart(2, "0");
  const size = Math.abs(minutes);
  return `UTC${minutes < 0 ? "−" : "+"}${two(Math.floor(size / 60))}:${two(size % 60)}`;
}

/** Puts a text on the clipboard, and says so in the button that was pressed. */
async function copy(text, button) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // A page that came over plain http has no clipboard of its own.
    const area = el("textarea", { class: "unseen" });
    area.value = text;
    document.body.append(area);
    area.select();
    document.execCommand("copy");
    area.remove();
    button.focus();
  }
  announce("Copied");
  button.classList.add("copied");
  setTimeout(() => button.classList.remove("copied"), 1_000);
}

/** Announces a text to screen readers. */
export function announce(text) {
  document.getElementById("announcer").textContent = text;
}

/** An id by its beginning; a press copies the whole. */
export function id(text, length = 8) {
  if (!text) return "–";
  const whole = String(text);
  const shown = whole.length > length + 1 ? `${whole.slice(0, length)}…` : whole;
  const button = el("button", { type: "button", class: "id", title: `Copy ${visible(whole)}`, onclick: () => copy(whole, button) }, shown);
  return button;
}

/** A command or a text with a button that copies it. */
export function copyable(text) {
  const button = el("button", { type: "button", onclick: () => copy(text, button) }, "Copy");
  return el("div", { class: "copyable" }, el("code", {}, text), button);
}

/** What the screen shows, as a command and as a request. */
export function elsewhere(command, url, method = "GET") {
  const verb = method === "GET" ? "" : `-X ${method} `;
  return el(
    "details",
    { class: "elsewhere" },
    el("summary", {}, "The same on a command line"),
    command && copyable(command),
    url && copyable(`curl ${verb}-H "x-api-key: $BOWLINE_API_KEY" '${url}'`),
  );
}

/** A table; each row is a list of cells. */
export function table(caption, columns, rows, empty = "Nothing here.") {
  if (rows.length === 0) return el("p", { class: "empty" }, empty);
  return tableOf(caption, columns, rowsOf(rows.map((cells) => row(columns, cells))));
}

/** The body of a table. Narrow screens show tables as cards, where only roles say that they are tables. */
export function rowsOf(rows) {
  return el("tbody", { role: "rowgroup" }, rows);
}

/** A table around a body that may change. */
export function tableOf(caption, columns, body, attributes = {}) {
  const heads = columns.map((column) => el("th", { scope: "col", role: "columnheader" }, column));
  return el(
    "table",
    { role: "table", ...attributes },
    el("caption", { class: "unseen" }, caption),
    el("thead", { role: "rowgroup" }, el("tr", { role: "row" }, heads)),
    body,
  );
}

/** A row whose cells name their columns, for narrow screens. */
export function row(columns, cells, attributes = {}) {
  const shown = cells.map((cell, at) => el("td", { role: "cell", "data-column": columns[at] }, el("div", {}, cell ?? "–")));
  return el("tr", { role: "row", ...attributes }, shown);
}

/** Names and values. */
export function facts(pairs) {
  const present = pairs.filter(([, value]) => value !== undefined && value !== null && value !== false && value !== "");
  return el("dl", {}, present.map(([name, value]) => el("div", {}, el("dt", {}, name), el("dd", {}, value))));
}

const GOOD = [
  "healthy", "ready", "done", "active", "valid", "anchored", "succeeded", "success", "closed", "enabled", "yes", "live", "resolved", "ok", "connected",
  "approved", "running", "handled", "answered", "completed",
];
const BAD = ["wrong", "dead", "failed", "open", "degraded", "not_ready", "revoked", "refused", "no", "fail", "rejected", "late"];

/** A state as a word with a colour; the word says it all. */
export function state(word) {
  const kind = GOOD.includes(word) ? "good" : BAD.includes(word) ? "bad" : "other";
  return el("span", { class: `state ${kind}` }, word);
}

/** An error with its code and its remedy. */
export function problem(error) {
  const code = error.code || (error.status > 0 ? String(error.status) : "");
  const id = error.requestId ? ` Request ${error.requestId}.` : "";
  return el(
    "div",
    { class: "problem", role: "alert" },
    el("strong", {}, code === "" ? "It did not work" : code),
    el("p", {}, `${error.message}${id}`),
    error.remedy && el("p", {}, error.remedy),
  );
}

/** Characters of a value that are shown; more would make a phone stand still. */
const SHOWN_CHARS_MAX = 64_000;

/** A value of JSON to read; a long one is cut, and can be saved whole. */
export function json(value, name) {
  const text = typeof value === "string" ? value : (JSON.stringify(value, undefined, 2) ?? "");
  const shown = el("pre", { tabindex: 0, "aria-label": name }, text.slice(0, SHOWN_CHARS_MAX));
  if (text.length <= SHOWN_CHARS_MAX) return shown;
  const save = el("button", { type: "button", onclick: () => download(text, `${name}.json`) }, "Save the whole");
  return [shown, el("p", {}, `The first ${SHOWN_CHARS_MAX.toLocaleString()} of ${text.length.toLocaleString()} characters. `, save)];
}

/** Saves a text as a file. */
function download(text, name) {
  save(new Blob([text], { type: "application/json" }), name);
}

/** Saves a file. */
export function save(file, name) {
  const url = URL.createObjectURL(file);
  el("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}

/** Asks before something that can't be taken back; whether the answer was yes. */
export function confirmed(question, cost, verb) {
  return new Promise((resolve) => {
    const dialog = el("dialog", { "aria-labelledby": "question" });
    const close = (answer) => () => {
      dialog.close();
      dialog.remove();
      resolve(answer);
    };
    fill(
      dialog,
      el("h2", { id: "question" }, question),
      el("p", {}, cost),
      el("p", { class: "actions" },
        el("button", { type: "button", autofocus: true, onclick: close(false) }, "Cancel"),
        el("button", { type: "button", class: "dangerous", onclick: close(true) }, verb)),
    );
    dialog.addEventListener("cancel", close(false));
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** A button that runs something once at a time, and shows its outcome behind itself; `run` gets a function that shows its progress. */
export function action(text, run, attributes = {}) {
  const outcome = el("span", { role: "status" });
  const button = el("button", { type: "button", ...attributes, onclick: async () => {
    button.disabled = true;
    fill(outcome);
    try {
      fill(outcome, await run((progress) => fill(outcome, progress)));
    } catch (error) {
      fill(outcome, problem(error));
    }
    button.disabled = false;
    // A disabled button loses the focus to the whole page.
    if (document.activeElement === document.body) button.focus();
  } }, text);
  return el("span", { class: "action" }, button, outcome);
}

/** A labelled field of a form. */
export function field(label, name, value = "", attributes = {}) {
  return el("label", {}, el("span", {}, label), el("input", { name, value, autocomplete: "off", spellcheck: "false", ...attributes }));
}

export function select(label, name, options, value) {
  const shown = options.map(([key, text]) => el("option", { value: key, selected: key === (value ?? "") }, text));
  return el("label", {}, el("span", {}, label), el("select", { name }, shown));
}

/** The filled fields of a form. */
export function values(form) {
  return Object.fromEntries([...new FormData(form)].filter(([, value]) => value !== "").map(([name, value]) => [name, value.trim()]));
}
