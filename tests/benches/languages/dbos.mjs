// node dbos.mjs PORT [--default-pool]: DBOS workflows behind HTTP. DATABASE holds the URL. POST /WORKFLOW/ID[/KEY]
// responds with the workflow's result. The workflows run directly, because a queue that ordered each key's calls would
// make them slower.

import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

import { DBOS } from "@dbos-inc/dbos-sdk";
import pg from "pg";

import { runProviderSteps } from "./provider-steps.mjs";

/** @typedef {{ amount: number, steps: number }} Job */

const CONNECTIONS = 16;
const TABLES = "CREATE TABLE inbox (id text PRIMARY KEY); CREATE TABLE state (key text PRIMARY KEY, count int)";
// The inbox applies a recovered workflow once, and costs less than the checkpoint of a step or a transaction.
const UPDATE = `
  WITH new AS (INSERT INTO inbox VALUES ($1) ON CONFLICT DO NOTHING RETURNING 1)
  INSERT INTO state SELECT $2, $3 FROM new ON CONFLICT (key) DO UPDATE SET count = state.count + $3 RETURNING count`;

const connectionString = process.env.DATABASE;
const pool = new pg.Pool({ connectionString, max: CONNECTIONS });

/** @type {(job: Job, key: string) => Promise<number | undefined>} */
async function update(job, key) {
  const { rows } = await pool.query({ name: "update", text: UPDATE, values: [DBOS.workflowID, key, job.amount] });
  return rows[0]?.count;
}

/** @type {(job: Job) => Promise<number>} */
async function steps(job) {
  let total = 0;
  for (let index = 0; index < job.steps; index += 1) {
    total = await DBOS.runStep(async () => total + job.amount, { name: "add" });
  }
  return total;
}

/** @type {(job: import("./provider-steps.mjs").ProviderJob) => Promise<number>} */
function requests(job) {
  return runProviderSteps(
    job,
    (name, code) => DBOS.runStep(code, { name }),
    (steps) => Promise.all(steps),
  );
}

const workflows = {
  requests: DBOS.registerWorkflow(requests, { name: "requests" }),
  update: DBOS.registerWorkflow(update, { name: "update" }),
  steps: DBOS.registerWorkflow(steps, { name: "steps" }),
};

/** @type {import("node:http").RequestListener} */
async function respond(request, response) {
  const [, name, id, key] = request.url.split("/");
  const job = await json(request);
  const workflow = workflows[name];
  const result = await DBOS.withNextWorkflowID(id, () => workflow(job, key));
  response.setHeader("content-type", "application/json").end(JSON.stringify(result));
}

await pool.query(TABLES);
DBOS.setConfig({
  name: "bench",
  systemDatabaseUrl: connectionString,
  systemDatabasePoolSize: process.argv.includes("--default-pool") ? undefined : CONNECTIONS,
  logLevel: "error",
  enableOTLP: false,
});
await DBOS.launch();
// All callers connect at once, and stay connected until the slowest has its response.
const server = createServer({ keepAliveTimeout: 600_000 }, respond);
await once(server.listen({ port: Number(process.argv[2]), host: "127.0.0.1", backlog: 4096 }), "listening");
console.log("listening");
