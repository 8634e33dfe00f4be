import { cancelTimer, failed, handler, reply } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";
import { workflow } from "./sprag/workflow.js";
import { cases } from "./suite.mjs";

// An effect that a rollback drops. The cases cannot import the SDK, because they also run with the real driver.
globalThis.announce = () => cancelTimer("none");

async function run(request) {
  let result;
  try {
    result = await cases[request.case]();
  } catch (error) {
    // A step would be retried.
    throw failed("exception", `${error.stack}\ncaused by: ${error.cause}`);
  }
  if (request.then === "fail") throw failed("deliberate");
  if (request.then === "wait") sql.database("embedded").query("SELECT id FROM harness.gate");
  return JSON.stringify(result ?? null);
}

export const { describe, handle } = handler({
  handler: async (message) => reply({ eventType: "Result", json: await run(message.json()) }),
  step: workflow({}, (w, message) => w.step("case", () => run(message.json()))),
});
