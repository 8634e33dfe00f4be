// A real PostgreSQL database for unit tests. The host's SQL calls are synchronous, so a worker thread has the sockets.

import { join } from "node:path";
import { MessageChannel, Worker, receiveMessageOnPort } from "node:worker_threads";

import { tokenize } from "../pg/lexer.js";
import { Run } from "./run.js";

/** @import { Parameter, Rows } from "../pg/host.js" */

const SAVEPOINT_COMMAND = /^(savepoint|release|rollback( work| transaction)? to) /;
const ALLOWED =
  /^(select|insert|update|delete|merge|with|values|table|show|(re)?set|call|lock|truncate|notify|explain|refresh|\() /;
const REFUSED_SET = /^(re)?set (local |session )*(role|authorization|transaction|characteristics) /;
const RESPONSE_MILLISECONDS = 600_000;

/** Packages are resolved from the project under test, because several projects can share this SDK. */
export const importer = join(process.cwd(), "package.json");

const signal = new Int32Array(new SharedArrayBuffer(4));
/** @type {import("node:worker_threads").MessagePort | undefined} */
let port;
let lastId = 0;

function startWorker() {
  const { port1, port2 } = new MessageChannel();
  const options = { workerData: { port: port2, signal, importer }, transferList: [port2], execArgv: [] };
  new Worker(new URL("./database-worker.js", import.meta.url), options).unref();
  return port1;
}

/** @type {(request: object) => any} */
function callWorker(request) {
  port ??= Run.active()?.callStub(startWorker) ?? startWorker();
  Atomics.store(signal, 0, 0);
  port.postMessage(request);
  // The notification for the previous response can arrive late.
  while (Atomics.load(signal, 0) === 0) {
    if (Atomics.wait(signal, 0, 0, RESPONSE_MILLISECONDS) === "timed-out") {
      throw new Error("the test's database has not responded for 10 minutes");
    }
  }
  return receiveMessageOnPort(port)?.message;
}

/** @type {(tag: string, val: any, fields?: [string, unknown][]) => Error} */
export function textError(tag, val, fields = []) {
  return Object.assign(new Error(val.text ?? val), { payload: { error: { tag, val }, fields } });
}

class Client {
  #id = ++lastId;
  #config;

  /** @param {object} config */
  constructor(config) {
    this.#config = config;
  }

  /** @type {(text: string, values?: unknown[]) => Rows} */
  query(text, values) {
    const { error, fields, rows, rowCount } = callWorker({ id: this.#id, config: this.#config, text, values });
    if (error?.severity === "ERROR") {
      const { code, constraint, message } = error;
      throw textError("failed", { code, constraint, text: message }, Object.entries(error));
    }
    if (error) throw new Error(`cannot use the test's database: ${error.message || error.code}`, { cause: error });
    /** @type {(field: any) => Rows["columns"][0]} */
    const toColumn = (field) => ({ name: field.name, typeOid: field.dataTypeID, typeModifier: field.dataTypeModifier });
    return { columns: fields.map(toColumn), rows, affected: BigInt(rowCount ?? 0) };
  }

  close() {
    callWorker({ id: this.#id });
  }
}

/** @type {{ run: Run, client: Client } | undefined} Runs with a database do not overlap. */
let transaction;

/** Rolls back the transaction of a run that has not committed. */
export function closeTransaction() {
  transaction?.client.close();
  transaction = undefined;
}

/** @param {Run} run */
export function commitTransaction(run) {
  if (transaction?.run !== run) return;
  run.callStub(() => transaction?.client.query("COMMIT"));
  closeTransaction();
}

/** @type {(run: Run, text: string, values: unknown[]) => Rows} */
export function queryInRun(run, text, values) {
  const words = tokenize(text)
    .slice(0, 4)
    .map((token) => `${token.text} `)
    .join("");
  const isSavepoint = SAVEPOINT_COMMAND.test(words);
  if (REFUSED_SET.test(words) || !(isSavepoint || ALLOWED.test(words))) {
    const reason = `handlers cannot run this ${words.split(" ")[0].toUpperCase()} statement`;
    run.refuse("sql-refused", "sql-statement", reason);
    throw textError("refused", reason);
  }
  if (transaction?.run !== run) {
    closeTransaction();
    transaction = { run, client: new Client({ connectionString: run.options.database }) };
    run.callStub(() => transaction?.client.query("BEGIN"));
  }
  const { client } = transaction;
  // As on the host, a failed statement leaves the transaction usable.
  client.query("SAVEPOINT sprag_statement");
  try {
    // Releasing the savepoint ends this mode.
    if (text.endsWith("\n--sprag:read-only")) client.query("SET LOCAL transaction_read_only = on");
    const rows = client.query(text, values);
    if (!isSavepoint) client.query("RELEASE sprag_statement");
    return rows;
  } catch (error) {
    client.query("ROLLBACK TO sprag_statement");
    throw error;
  }
}

/** @type {WeakMap<Run, number>} The number of savepoints for a driver's levels. */
const depths = new WeakMap();

/** @type {(run: Run, kept: number, depth: number) => void} */
export function setDepth(run, kept, depth) {
  const current = depths.get(run) ?? 0;
  if (kept < current) queryInRun(run, `RELEASE sprag_level_${kept}`, []);
  for (let level = Math.min(kept, current); level < depth; level++) {
    queryInRun(run, `SAVEPOINT sprag_level_${level}`, []);
  }
  depths.set(run, depth);
}

/** @type {(run: Run, level: number) => void} */
export function rollBackToLevel(run, level) {
  if (level >= (depths.get(run) ?? 0)) return;
  queryInRun(run, `ROLLBACK TO sprag_level_${level}`, []);
  depths.set(run, level + 1);
}

/** @type {WeakMap<object, Client>} */
const testClients = new WeakMap();

/** A test shares the `pg` package with its handler. Outside a run, each client connects to its own address. */
export const testConnections = {
  /** @type {(connection: { parameters: any }, text: string, parameters: Parameter[]) => Rows | undefined} */
  query(connection, text, parameters) {
    if (Run.active()) return undefined;
    const { host, port, user, password, database, ssl, options } = connection.parameters;
    const client = testClients.get(connection) ?? new Client({ host, port, user, password, database, ssl, options });
    testClients.set(connection, client);
    const values = parameters.map(({ value }) => value.val);
    return client.query(text, values);
  },

  /** @param {object} connection */
  close(connection) {
    testClients.get(connection)?.close();
  },
};
