// Runs a unit test's statements with the project's real `pg` package, while the test's thread waits.

import { createRequire } from "node:module";
import { workerData } from "node:worker_threads";

const { port, signal, importer } = workerData;
const AS_TEXT = { getTypeParser: () => String };
// The test's thread cannot release a lock while it waits.
const TIMEOUTS = { connectionTimeoutMillis: 30_000, lock_timeout: 10_000 };

/** @type {Map<number, any>} */
const clients = new Map();

/** @type {(id: number, config: object) => Promise<any>} */
async function connect(id, config) {
  const { Client } = createRequire(importer)("pg");
  const client = new Client({ ...TIMEOUTS, ...config, types: AS_TEXT });
  // The client's next query reports a lost connection.
  client.on("error", () => {});
  await client.connect();
  clients.set(id, client);
  return client;
}

/** @type {(request: { id: number, config: object, text?: string, values?: unknown[] }) => Promise<object>} */
async function respond({ id, config, text, values }) {
  if (text === undefined) {
    await clients.get(id)?.end();
    clients.delete(id);
    return {};
  }
  const client = clients.get(id) ?? (await connect(id, config));
  const { fields, rows, rowCount } = await client.query({ text, values, rowMode: "array", queryMode: "extended" });
  return { fields, rows, rowCount };
}

port.on("message", async (/** @type {any} */ request) => {
  port.postMessage(await respond(request).catch((error) => ({ error: { ...error, message: error.message } })));
  Atomics.store(signal, 0, 1);
  Atomics.notify(signal, 0);
});
