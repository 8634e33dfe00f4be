// What operators do, told in the same way everywhere: who may, what came of it, and what is still open.

import { find, get, may } from "./api.js";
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
  if (action.state === "applied") notify(action.failed ? "bad" : "good", `${action.kind}: ${action.text ?? "applied"}`);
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

/**
 * Waits for a request that starts the job `id`, and reports the job's progress meanwhile. If the request fails but the
 * job goes on, as after a proxy's timeout, this returns the job's result.
 * @param {string} id
 * @param {Promise<object>} request
 * @param {(job: object) => void} report
 */
export async function jobResult(id, request, report) {
  const settled = request.then((result) => ({ result }), (error) => ({ error }));
  for (;;) {
    const response = await Promise.race([settled, pause()]);
    if (response?.result) return response.result;
    // The request reports any problem with the host.
    const job = await find(`jobs/${id}`, { result: true }).catch(() => null);
    if (job?.result) return job.result;
    if (job) report(job);
    if (response) {
      if (!job || job.error) throw response.error;
      await pause();
    }
  }
}

/**
 * Reports the counts of a job's actions until none is open. Returns null if the host does not have them.
 * @param {string} id
 * @param {(actions: { open: number, applied: number, conflict: number, failed: number }) => void} report
 */
export async function groupEnded(id, report) {
  for (;;) {
    const actions = (await find(`jobs/${id}`))?.actions;
    if (!actions) return null;
    report(actions);
    if (actions.open === 0) return actions;
    await pause();
  }
}
