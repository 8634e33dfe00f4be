// Freeing storage when the engine is nearly full.

import { tellDone } from "./actions.js";
import { may, post } from "./api.js";
import { REASON, ask } from "./dialog.js";
import { button, plural } from "./dom.js";

// The first choice is the default. Most completed events have no stored message, so only their history frees space.
/** @type {Record<string, { history?: boolean, dead_lettered?: boolean }>} */
const SCOPES = {
  "Stored messages and history": { history: true },
  "Only stored messages": {},
  "History, and also the stored messages of dead-lettered events": { history: true, dead_lettered: true },
};

/**
 * @param {() => Promise<void>} reload
 * @returns {HTMLElement}
 */
export function freeSpaceButton(reload) {
  /** @type {any} */
  const fields = [{ name: "scope", label: "Delete", type: "choice", choices: Object.keys(SCOPES) }, REASON];
  const purge = async () => {
    const done = await ask({
      title: "Purge completed and skipped events?",
      about: "This cannot be undone. Unresolved events are kept, and duplicates are still recognised.",
      verb: "Purge",
      danger: true,
      fields,
      /** @param {{ scope: string, reason: string }} values */
      run: ({ scope, reason }) => post("storage/purge", { ...SCOPES[scope], reason }),
    });
    if (done === undefined) return;
    tellDone(done, `Purged ${plural(done.count, "event")}.`);
    await reload();
  };
  return button("Free space…", purge, may("owner") ? {} : { disabled: true, title: "Requires the owner role" });
}
