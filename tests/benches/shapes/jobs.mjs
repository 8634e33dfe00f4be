// node jobs.mjs LIBRARY fill|work TOTAL KEYS PROBES: the baselines for the PostgreSQL engine. DATABASE holds the URL.
// Each key's jobs run one at a time. A job records its id and updates its key's row, in one statement.

import { EventEmitter, once } from "node:events";

import { DBOS } from "@dbos-inc/dbos-sdk";
import { Logger, makeWorkerUtils, run } from "graphile-worker";
import pg from "pg";

import { measure } from "./measure.mjs";

/** @typedef {{ id: string, key: string, pad: string }} Job */
/** @typedef {{ fill(jobs: Job[]): Promise<void>, start(): Promise<(job: Job) => Promise<unknown>> }} Library */

const CONNECTIONS = 16;
const TABLES = "CREATE TABLE inbox (id text PRIMARY KEY); CREATE TABLE state (key text PRIMARY KEY, applied int)";
const APPLY = `
  WITH new AS (INSERT INTO inbox VALUES ($1) ON CONFLICT DO NOTHING RETURNING 1)
  INSERT INTO state SELECT $2, 1 FROM new ON CONFLICT (key) DO UPDATE SET applied = state.applied + 1`;

const [name, mode] = process.argv.slice(2);
const [total, keys, probes] = process.argv.slice(4).map(Number);
const connectionString = process.env.DATABASE;
const pool = new pg.Pool({ connectionString, max: CONNECTIONS });
const progress = new EventEmitter();
let applied = 0;

/** @type {(number: number) => Job} */
function createJob(number) {
  return { id: `m${number}`, key: `s${number % keys}`, pad: "x".repeat(900) };
}

/** @type {(job: Job) => Promise<void>} */
async function handle({ id, key }) {
  const { rowCount } = await pool.query({ name: "apply", text: APPLY, values: [id, key] });
  applied += rowCount;
  progress.emit(`${applied}`);
}

/** @type {() => Library} */
function graphile() {
  const options = { connectionString, logger: new Logger(() => () => {}) };
  return {
    async fill(jobs) {
      const utils = await makeWorkerUtils(options);
      await utils.migrate();
      await utils.addJobs(jobs.map((payload) => ({ identifier: "handle", payload, queueName: payload.key })));
    },
    async start() {
      const workers = { concurrency: CONNECTIONS, maxPoolSize: CONNECTIONS, pollInterval: 50 };
      const runner = await run({ ...options, ...workers, taskList: { handle } });
      return (job) => runner.addJob("handle", job, { queueName: job.key });
    },
  };
}

/** @type {() => Library} */
function dbos() {
  const workflow = DBOS.registerWorkflow(handle, { name: "handle" });
  const config = { name: "bench", systemDatabaseUrl: connectionString, logLevel: "error", enableOTLP: false };

  /** @type {(job: Job) => Promise<unknown>} */
  function enqueue(job) {
    const options = { workflowID: job.id, queueName: "q", enqueueOptions: { queuePartitionKey: job.key } };
    return DBOS.startWorkflow(workflow, options)(job);
  }

  return {
    async fill(jobs) {
      DBOS.setConfig({ ...config, runAdminServer: false, listenQueues: [] });
      await DBOS.launch();
      await DBOS.registerQueue("q", { partitionConcurrency: 1, minPollingIntervalMs: 10 });
      for (let start = 0; start < jobs.length; start += keys) {
        await Promise.all(jobs.slice(start, start + keys).map(enqueue));
      }
      await DBOS.shutdown();
    },
    async start() {
      DBOS.setConfig({ ...config, runAdminServer: false });
      await DBOS.launch();
      return enqueue;
    },
  };
}

const library = name === "dbos" ? dbos() : graphile();
if (mode === "fill") {
  await pool.query(TABLES);
  await library.fill(Array.from({ length: total }, (_, number) => createJob(number)));
  if (applied > 0) throw new Error("jobs ran while the queue was filled");
  await pool.query("ANALYZE");
  process.exit(0);
}

const drained = once(progress, `${total}`);
const enqueue = await library.start();
await measure({
  total: total - applied,
  probes,
  drain: () => drained,
  probe: (index) => Promise.all([once(progress, `${applied + 1}`), enqueue(createJob(total + index))]),
});
