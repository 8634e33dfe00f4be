// What operators do, told in the same way everywhere: who may, what came of it, and what is still open.

import { get, may } from "./api.js";
import { notify } from "./dialog.js";

const AGAIN = 1_000;
const pause = () => new Promise((resolve) => { setTimeout(resolve, AGAIN); });

// For a button that changes something.
export const operator = () => (may("operator") ? {} : { disabled: true, title: "Requires the operator role" });

export const failed = (error) => notify("bad", `${error.title ?? "Request failed"}: ${error.message}`);

// What takes effect at once.
export function tellDone({ audit_error: unaudited }, ...words) {
  if (unaudited) notify("bad", `The action succeeded, but its audit entry could not be written: ${unaudited}`);
  else notify("good", ...words);
}

// What a session's loop applies: done, still open, or lost to somebody else's.
export function tellAction(action) {
  if (action.state === "applied") notify("good", `${action.kind}: ${action.text ?? "applied"}`);
  else if (action.state === "conflict") notify("bad", `Conflict, ${action.kind} was not applied: ${action.text}`);
  else notify("plain", `${action.kind} is queued and will be applied when its session is next processed (action ${action.id}).`);
}

// An action when it has ended, however long that takes.
export async function ended(id, signal) {
  for (;;) {
    const action = await get(`actions/${id}`, { wait: "30s" }, { signal });
    if (action.state !== "open") return action;
    // A host that is about to stop does not wait.
    await pause();
  }
}

// The actions of a group are applied one by one, as their sessions come to them. Their line in the audit counts them.
export async function groupEnded(verb, key, tell) {
  for (;;) {
    const { items } = await get("audit");
    const actions = items.find((it) => it.verb === verb && it.target.startsWith(key))?.actions;
    if (!actions) return null;
    tell(actions);
    if (actions.open === 0) return actions;
    await pause();
  }
}
