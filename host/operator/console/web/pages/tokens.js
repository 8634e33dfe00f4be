// The named tokens, with their restrictions and rate limits.

import { get, may, me } from "../api.js";
import { badge, empty, h, heading, number, redraw, text, time } from "../dom.js";
import { table } from "../table.js";

/**
 * @typedef {object} Token
 * @property {string} name
 * @property {string} role
 * @property {string | null} endpoint
 * @property {string[]} entities
 * @property {string | null} handler
 * @property {number | null} rate
 * @property {string} created_at
 * @property {string} created_by
 * @property {string | null} expires_at
 */

/** @param {Token} token */
function expiry({ expires_at: at }) {
  if (at === null) return "never";
  return h("span", {}, Date.parse(at) <= Date.now() && [badge("expired"), " "], time(at));
}

/** @type {[title: string, cell: (token: Token) => unknown, style?: string][]} */
const COLUMNS = [
  ["Name", (token) => h("b", {}, token.name)],
  ["Role", (token) => text(token.role)],
  ["Endpoint", (token) => text(["app", "service"].includes(token.role) ? null : (token.endpoint ?? "all"))],
  ["Entities", (token) => text(token.entities.join(", ") || null)],
  ["Handler", (token) => text(token.handler)],
  ["Requests per second", (token) => (token.rate === null ? "unlimited" : number(token.rate)), "count"],
  ["Created", (token) => time(token.created_at)],
  ["By", (token) => text(token.created_by)],
  ["Expires", expiry],
];

/**
 * @param {HTMLElement} main
 * @param {unknown} _route
 * @param {{ refresh: () => Promise<void> }} life
 */
export function tokens(main, _route, life) {
  const page = h("div", { class: "page" });
  life.refresh = async () => {
    if (!may("owner") || me.endpoint) {
      redraw(page, empty("Tokens are hidden", "Listing tokens requires an owner token for all endpoints."));
      return;
    }
    const { items } = await get("tokens");
    const hint = "Create one with: sprag token create NAME --role ROLE";
    redraw(page, items.length === 0 ? empty("No named tokens", hint) : table("Tokens", COLUMNS, items));
  };
  main.append(heading("Tokens", "Create and revoke tokens with sprag token."), page);
}
