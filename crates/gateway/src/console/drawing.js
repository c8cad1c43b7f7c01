// The common parts of drawings: texts that are cut to a width without measuring them on the page, heads of arrows, and
// a frame that scrolls. So no drawing makes a page wider than its screen.

import { el, svg, visible } from "./dom.js";

/** Pixels of a character, and of one that is about square, such as those of East Asia. */
const CHARACTER = 7.5;
const SQUARE_CHARACTER = 14;
const SQUARE_FROM = 0x1100;
const HEAD = 5;

/** A text of so many characters at most. */
export function cut(text, most) {
  const characters = [...visible(String(text).slice(0, 4 * most))];
  return characters.length > most ? `${characters.slice(0, most - 1).join("")}…` : characters.join("");
}

/** Pixels that a text takes, about. */
export function widthOf(text) {
  const widths = [...text].map((character) => (character.codePointAt(0) >= SQUARE_FROM ? SQUARE_CHARACTER : CHARACTER));
  return widths.reduce((sum, width) => sum + width, 0);
}

/** The head of an arrow whose point is there; `toward` is `left`, `right`, `up` or `down`. */
export function head(x, y, toward, attributes = {}) {
  const [along, across] = { left: [[1, 0], [0, 1]], right: [[-1, 0], [0, 1]], up: [[0, 1], [1, 0]],
    down: [[0, -1], [1, 0]] }[toward];
  const corner = (side) => `${x + HEAD * (2 * along[0] + side * across[0])},${y + HEAD * (2 * along[1] + side * across[1])}`;
  return svg("polygon", { class: "head", points: `${x},${y} ${corner(1)} ${corner(-1)}`, ...attributes });
}

/** A drawing of that size. With `isUsed` its parts are buttons; else it is one picture, which `label` describes. */
export function drawing({ label, width, height, isUsed = false }, ...parts) {
  const [wide, high] = [Math.ceil(width), Math.ceil(height)];
  const size = { width: wide, height: high, viewBox: `0 0 ${wide} ${high}` };
  const picture = svg("svg", { ...size, role: isUsed ? "group" : "img", "aria-label": label }, parts);
  return el("div", { class: "drawing", role: "group", tabindex: 0, "aria-label": `${label}, which can be scrolled` }, picture);
}
