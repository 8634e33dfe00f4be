// Draws arrows between HTML cards. CSS places the cards, so their text wraps and their links work with the keyboard.

import { h, svg } from "./dom.js";

/** @typedef {{ from: HTMLElement, to: HTMLElement, kind?: string }} Edge */

/** Arrows attach this far below a card's top, in pixels, so that those within a row are straight. */
const ANCHOR = 18;

/**
 * @param {Edge} edge
 * @param {DOMRect} origin
 */
function outline({ from, to }, origin) {
  const [start, end] = [from.getBoundingClientRect(), to.getBoundingClientRect()];
  const [x, y] = [end.left - origin.left - 1, end.top - origin.top + ANCHOR];
  const arrowhead = `m-5 -4l5 4l-5 4`;
  if (end.left < start.right) {
    // On a narrow screen, the target is indented below its source.
    return `M${start.left - origin.left + 7} ${start.bottom - origin.top}V${y}H${x}${arrowhead}`;
  }
  const [left, top] = [start.right - origin.left, start.top - origin.top + ANCHOR];
  const middle = (left + x) / 2;
  return `M${left} ${top}C${middle} ${top} ${middle} ${y} ${x - 6} ${y}H${x}${arrowhead}`;
}

/**
 * Wraps the cards, and redraws their arrows whenever the layout changes. A card that has the pointer or the focus
 * highlights its arrows.
 * @param {HTMLElement} cards
 * @param {Edge[]} edges
 * @returns {HTMLElement}
 */
export function diagram(cards, edges) {
  const paths = edges.map(({ kind }) => svg("path", { class: kind }));
  const canvas = h("div", { class: "canvas" }, svg("svg", { class: "edges", "aria-hidden": "true" }, paths), cards);
  new ResizeObserver(() => {
    const origin = canvas.getBoundingClientRect();
    const outlines = edges.map((edge) => outline(edge, origin));
    paths.forEach((path, index) => path.setAttribute("d", outlines[index]));
  }).observe(cards);

  /** @param {EventTarget | null} target */
  const highlight = (target) => {
    const contains = (/** @type {HTMLElement} */ card) => target instanceof Node && card.contains(target);
    edges.forEach(({ from, to }, index) => paths[index].classList.toggle("active", contains(from) || contains(to)));
  };
  for (const type of ["pointerover", "focusin"]) cards.addEventListener(type, (event) => highlight(event.target));
  for (const type of ["pointerleave", "focusout"]) cards.addEventListener(type, () => highlight(null));
  return canvas;
}
