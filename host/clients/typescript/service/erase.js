// Answers the run with which `sprag forget` erases sessions from the markers.

import { asTransient, isMissingTable } from "./database-errors.js";
import { errorResult, failed } from "./results.js";

/** @import { Database } from "./database.js" */
/** @import { JobResult } from "./results.js" */

export const ERASURE_TYPE = "sprag.forget";
const UNSTATED =
  "the worker cannot erase markers, because createService has no option databases; list the adapters that the " +
  "handlers pass to once, or give an empty list if they do not use once";

/** @type {(databases: Database[] | undefined, request: { sessions: string[], scope: string }) => Promise<JobResult>} */
export async function eraseMarkers(databases, { sessions, scope }) {
  if (!databases) return errorResult(failed("once-setup", UNSTATED));
  let markers = 0;
  for (const database of databases) {
    try {
      markers += await database.erase(sessions, scope);
    } catch (error) {
      if (!isMissingTable(error)) return errorResult(asTransient(error, true) ?? error);
    }
  }
  const json = JSON.stringify({ result: "done", reply: { type: "sprag.forgotten", data: { markers } } });
  return { result: "done", json, messageCount: 1 };
}
