// Rate and concurrency limits, and the keys that they hold back.

import { h, link, longName, number, plural, time } from "./dom.js";
import { table } from "./table.js";

/** @typedef {{ key: string | null, limit: string, waiting: number, since: string }} Held */
/**
 * @typedef {object} Limits
 * @property {string | null} rate
 * @property {string | null} key
 * @property {string | null} key_rate
 * @property {number | null} key_concurrency
 * @property {number} waiting
 * @property {Held[]} held
 */
/** @typedef {{ endpoint: string, source: string, requires_session: boolean | null, limits: Limits }} LimitedEndpoint */

/**
 * Each limit in words, by its name in `held`. A limit that is not set is null.
 * @param {Limits} limits
 * @returns {Record<string, string | null>}
 */
const describe = ({ rate, key, key_rate: keyRate, key_concurrency: concurrency }) => ({
  rate: rate && `${rate} for the endpoint`,
  "key-rate": keyRate && `${keyRate} per ${key}`,
  "key-concurrency": concurrency === null ? null : `${concurrency} at a time per ${key}`,
});

/** @param {Held} held */
function keyCell({ key, limit }) {
  if (key !== null) return h("b", {}, longName(key));
  return h("span", { class: "hint" }, limit === "rate" ? "All keys" : "Messages without a key");
}

/** @param {LimitedEndpoint} endpoint */
export function limitsCard({ endpoint, source, requires_session: hasSessions, limits }) {
  const unit = hasSessions ? "session" : "message";
  const descriptions = describe(limits);
  /** @type {[string, (held: Held) => unknown, string?][]} */
  const columns = [
    ["Key", keyCell],
    ["Limit", (held) => descriptions[held.limit] ?? held.limit],
    [hasSessions ? "Sessions" : "Messages", (held) => number(held.waiting), "count"],
    ["Held since", (held) => time(held.since), "when"],
  ];
  const unlisted = limits.waiting - limits.held.reduce((sum, held) => sum + held.waiting, 0);
  return h(
    "article",
    { class: "card", "aria-label": `Limits of ${endpoint}` },
    h("p", { class: "break" }, h("b", {}, endpoint), `: ${Object.values(descriptions).filter(Boolean).join(", ")}`),
    limits.waiting > 0
      ? h("p", {}, link("waiting", { entity: source }, `${plural(limits.waiting, unit)} held back`))
      : h("p", { class: "hint" }, "Nothing is held back."),
    limits.held.length > 0 && table(`Held back at ${endpoint}`, columns, limits.held),
    unlisted > 0 && h("p", { class: "hint" }, `and ${plural(unlisted, `more ${unit}`)} with other keys`),
  );
}
