import { cancelTimer, failed, handler, reply } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";
import { workflow } from "./sprag/workflow.js";
import { jobs } from "./jobs.mjs";
import { cases } from "./suite.mjs";

// An effect that a rollback drops. The cases cannot import the SDK, because they also run with the real driver.
globalThis.announce = () => cancelTimer("none");

async function send(url, json) {
  const response = await fetch(url, { method: "POST", body: JSON.stringify(json) });
  if (!response.ok) throw new Error(`the recorder has answered ${response.status}`);
}

function perform(request) {
  if (request.statements) return request.statements.map((text) => sql.database("embedded").arrays(text)).at(-1);
  if (request.job) return jobs[request.job](request.id, (json) => send(request.url, json));
  return cases[request.case]();
}

async function run(request) {
  let result;
  try {
    result = await perform(request);
  } catch (error) {
    // A step would be retried.
    throw failed("exception", `${error.stack}\ncaused by: ${error.cause}`);
  }
  if (request.then === "fail") throw failed("deliberate");
  if (request.then === "wait") sql.database("embedded").query("SELECT id FROM harness.gate");
  return JSON.stringify(result ?? null);
}

const handlers = {};
// Each job has its own event types, because the host learns from the earlier runs of a type.
for (const prefix of ["", ...Object.keys(jobs).map((name) => `${name}-`)]) {
  handlers[`${prefix}handler`] = async (message) => reply({ eventType: "Result", json: await run(message.json()) });
  handlers[`${prefix}step`] = workflow({}, (w, message) => w.step("case", () => run(message.json())));
}

export const { describe, handle } = handler(handlers);
