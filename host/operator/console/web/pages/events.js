// All events, the newest change first.

import { inScope, post } from "../api.js";
import { actionButton, tellUnaudited } from "../actions.js";
import { badge, empty, eventLink, h, heading, outcomeWord, sessionLink, short, text, time } from "../dom.js";
import { shortHashes } from "../names.js";
import { FIELD, TIMES, asked, filters } from "../filters.js";
import { readJsonFile } from "../json.js";
import { followReceipts } from "../outcomes.js";
import { listing, table } from "../table.js";

const OUTCOMES = ["pending", "completed", "failed", "deferred", "skipped", "dead-lettered", "unsupported", "handoff"];
const FIELDS = [
  { name: "id", label: "Id begins with" },
  { name: "outcome", label: "Outcome", choices: [["failed,dead-lettered", "failed or dead"], ...OUTCOMES.map((name) => [name, name])] },
  FIELD.endpoint, FIELD.type, FIELD.session, { name: "correlation", label: "Correlation id" }, { name: "error", label: "Error contains" }, ...TIMES,
];

export const eventColumns = [
  ["Event", (it) => eventLink(it.event_id, it.endpoint), "id"],
  ["Outcome", (it) => h("div", {}, badge(outcomeWord(it)), it.attempts > 1 && h("div", { class: "hint when" }, `${it.attempts} attempts`))],
  ["Type", (it) => short(it.event_type)],
  ["Session", (it) => sessionLink(it.session)],
  ["Endpoint", (it) => short(it.endpoint)],
  ["Error or reason", (it) => (it.error ? h("span", { class: "clip", title: it.error.text }, h("b", {}, it.error.kind), " ", it.error_summary) : text(it.reason && h("span", { class: "clip", title: it.reason }, shortHashes(it.reason)))), "wide"],
  ["Changed", (it) => time(it.updated_at), "when"],
];

export const eventTable = (items) => table("Events", eventColumns, items);

const AS_IN_FILE = "as in the file";

async function importPlan() {
  const names = await FIELD.endpoint.choices();
  return {
    title: "Import a message", verb: "Send",
    about: h("p", {}, "Choose a file from Export or ", h("code", {}, "sprag export"), ". It is sent as a new event, which names the original as its cause."),
    fields: [{ name: "file", label: "File", type: "file", required: true }, { name: "to", label: "Endpoint", type: "choice", choices: [AS_IN_FILE, ...names], value: AS_IN_FILE }],
    send: async ({ file, to }) => post("import", `{"file":${await readJsonFile(file)},"to":${JSON.stringify(to === AS_IN_FILE ? null : to)}}`),
    report: (answer) => {
      tellUnaudited(answer);
      followReceipts("Import", [{ endpoint: answer.endpoint, event_id: answer.event_id }], { isRepair: false });
    },
  };
}

export function events(main, { query }, life) {
  const place = h("div", { class: "page" });
  life.refresh = listing(place, {
    path: "events",
    query: () => asked(query),
    render: eventTable,
    none: () => (Object.values(query).some(Boolean)
      ? empty("No matching events", h("span", {}, "Remove a filter, or ", h("a", { href: "#/events" }, "see all events"), "."))
      : empty(inScope("No events yet"), h("span", {}, "Send one: ", h("code", {}, "sprag send QUEUE --session S --type T --body TEXT")))),
  });
  main.append(heading("Events", "The outcome of each message, most recently changed first.", actionButton("Import…", importPlan)), filters("events", query, FIELDS), place);
}
