// Freeing storage when the engine is nearly full.

import { actionButton, tellDone } from "./actions.js";
import { may, post } from "./api.js";
import { REASON } from "./dialog.js";
import { plural, timestamp } from "./dom.js";

// The first choice is the default. Most completed events have no stored message, so only their history frees space.
/** @type {Record<string, { history?: boolean, dead_lettered?: boolean }>} */
const SCOPES = {
  "Stored messages and history": { history: true },
  "Only stored messages": {},
  "History, and also the stored messages of dead-lettered events": { history: true, dead_lettered: true },
};

/** @returns {import("./actions.js").Plan} */
function purge() {
  const before = new Date().toISOString();
  return {
    title: "Purge completed and skipped events?",
    about: [
      "This purges the events that ended before ",
      timestamp(before),
      ", and cannot be undone. Unresolved events are kept, and duplicates are still recognised.",
    ],
    verb: "Purge",
    danger: true,
    fields: [{ name: "scope", label: "Delete", type: "choice", choices: Object.keys(SCOPES) }, REASON],
    send: ({ scope, reason }) => post("storage/purge", { ...SCOPES[scope], before, reason }),
    report: (done) => tellDone(done, `Purged ${plural(done.count, "event")}.`),
  };
}

export function freeSpaceButton() {
  return actionButton("Free space…", purge, may("owner") ? {} : { disabled: true, title: "Requires the owner role" });
}
