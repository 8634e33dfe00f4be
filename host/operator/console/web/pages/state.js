// Handlers' key-value state. Every write carries the version that was shown, so it cannot overwrite a newer value.

import { actionButton, tellDone } from "../actions.js";
import { get, may, post } from "../api.js";
import { REASON, show } from "../dialog.js";
import { address, button, code, empty, facts, h, heading, plural, problem, short, time } from "../dom.js";
import { FIELD, filters } from "../filters.js";
import { indentJson } from "../json.js";
import { listing, table } from "../table.js";

/** @import { Plan } from "../actions.js" */
/** @import { Field } from "../dialog.js" */
/** @typedef {{endpoint: string, key: string, version: number, bytes: number, expires_at: string | null}} Entry */
/** @typedef {Entry & {value: string | null, value_base64: string | null, masked: string[]}} Value */
/** @typedef {Record<string, string>} Fields */

const TIMERS = "$sprag/timer/";

/** @type {(entry: Entry, unmasked: boolean) => Promise<Value>} */
const read = ({ endpoint, key }, unmasked) => get("state/value", { endpoint, key, unmasked });

/** @param {Entry} entry @returns {Promise<undefined>} */
export async function view(entry) {
  const content = h("div", { class: "stack" });
  /** @param {boolean} unmasked */
  const load = async (unmasked) => {
    const found = await read(entry, unmasked);
    const shown = found.value ?? found.value_base64;
    const reveal = () => load(true).catch((error) => content.append(problem(error)));
    const title = may("owner") ? "Recorded in the audit log" : "Requires the owner role";
    const parts = [
      facts([
        ["Endpoint", found.endpoint],
        ["Version", found.version],
      ]),
      shown !== null && h("pre", { tabindex: "0", "aria-label": "Value" }, indentJson(shown)),
      found.value_base64 !== null && h("p", { class: "hint" }, "Not text; shown in base64."),
      found.masked.length > 0 &&
        h(
          "p",
          { class: "hint" },
          `Hidden by configuration: ${found.masked.join(", ")}. `,
          button("Show unmasked", reveal, { disabled: !may("owner"), title }),
        ),
    ];
    content.replaceChildren(...parts.filter(Boolean));
  };
  await load(false);
  show(entry.key, content);
}

/** @type {(value: string, encoding: string, ttlHint: string) => Field[]} */
const valueFields = (value, encoding, ttlHint) => [
  { name: "value", label: "Value", type: "text-area", rows: 6, value },
  { name: "encoding", label: "Encoding", type: "choice", choices: ["text", "base64"], value: encoding },
  { name: "ttl", label: "Time to live", placeholder: "30m, 7d", hint: ttlHint },
  REASON,
];

/** @type {(fields: Fields, version: number) => Promise<any>} */
const save = ({ value, encoding, ttl, ...rest }, version) =>
  post("state/set", {
    ...rest,
    version,
    ttl: ttl.trim() || null,
    ...(encoding === "text" ? { value } : { value_base64: value.replace(/\s/g, "") }),
  });

/** @type {Plan["report"]} */
const tellSaved = (answer) => tellDone(answer, "Saved.");

/** @param {string | undefined} endpoint @returns {Promise<Plan>} */
async function create(endpoint) {
  return {
    title: "Add a key",
    verb: "Save",
    fields: [
      { ...FIELD.endpoint, type: "choice", choices: await FIELD.endpoint.choices(), value: endpoint },
      { name: "key", label: "Key", required: true },
      ...valueFields("", "text", "Leave empty for a key that does not expire."),
    ],
    send: (fields) => save(fields, 0),
    report: tellSaved,
  };
}

/** @param {Entry} entry @returns {Promise<Plan>} */
async function edit(entry) {
  const { endpoint, key, version, value, value_base64: base64, masked } = await read(entry, false);
  const original = value ?? base64 ?? "";
  const [field, ...others] = valueFields(
    original,
    base64 === null ? "text" : "base64",
    "Leave empty to keep the expiry, or enter “none” to remove it.",
  );
  const hidden = masked.length > 0 && {
    required: true,
    hint: `Hidden by configuration: ${masked.join(", ")}. Enter the complete value.`,
  };
  return {
    title: `Edit ${key}`,
    verb: "Save",
    about: `Version ${version} at ${endpoint}.`,
    fields: [{ ...field, ...hidden }, ...others],
    send: (fields) => {
      // A text area normalises line ends, which must not change an untouched value.
      const isUntouched = fields.value === original.replace(/\r\n?/g, "\n");
      return save({ ...fields, endpoint, key, value: isUntouched ? original : fields.value }, version);
    },
    report: tellSaved,
  };
}

/** @type {(entry: Entry, timer: boolean) => Plan} */
const remove = ({ endpoint, key, version }, timer) => ({
  title: `Delete ${key}?`,
  verb: "Delete",
  danger: true,
  about: timer ? "The timer will not fire." : `Permanently deletes version ${version} at ${endpoint}.`,
  fields: [REASON],
  send: ({ reason }) => post("state/delete", { endpoint, key, version, reason }),
  report: (answer) => tellDone(answer, "Deleted."),
});

/**
 * @param {HTMLElement} main
 * @param {{query: Fields}} route
 * @param {{refresh: (() => Promise<void>) | null, again: () => Promise<void>}} life
 */
export function state(main, { query }, life) {
  const timers = (query.prefix ?? "").startsWith(TIMERS);
  /** @type {(label: string, entry: Entry, plan: (entry: Entry) => Plan | Promise<Plan | undefined>) => HTMLElement} */
  const action = (label, entry, plan) =>
    actionButton(label, () => plan(entry), { "aria-label": `${label} ${entry.key}` });
  /** @param {Entry} entry */
  const actions = (entry) =>
    h(
      "div",
      { class: "row" },
      !timers && action("View", entry, view),
      !timers && action("Edit", entry, edit),
      action("Delete", entry, () => remove(entry, timers)),
    );
  /** @type {[string, (entry: Entry) => unknown, string?][]} */
  const columns = [
    [timers ? "Timer" : "Key", (entry) => code(entry.key), "wide"],
    ["Endpoint", (entry) => short(entry.endpoint)],
    ["Version", (entry) => entry.version, "count"],
    ["Size", (entry) => plural(entry.bytes, "byte"), "count when"],
    ["Expires", (entry) => time(entry.expires_at), "when"],
    ["Actions", actions, "act"],
  ];
  const page = h("div", { class: "page" });
  life.refresh = listing(page, {
    path: "state",
    query: () => query,
    render: (/** @type {Entry[]} */ entries) => table("State", columns, entries),
    none: () =>
      empty(
        timers ? "No pending timers" : "No keys",
        query.prefix || query.endpoint ? "Remove a filter to see more." : "They appear here when a handler sets them.",
      ),
  });
  const toggle = h(
    "a",
    { class: "button", href: address("state", { ...query, prefix: timers ? "" : TIMERS }) },
    timers ? "Show keys" : "Show timers",
  );
  main.append(
    heading(
      "State",
      "The keys and timers that handlers keep at each endpoint.",
      toggle,
      !timers && actionButton("Add a key…", () => create(query.endpoint)),
    ),
    filters("state", query, [{ name: "prefix", label: "Key begins with" }, FIELD.endpoint]),
    page,
  );
}
