// Seeded programs for several connections. Their results on real connections do not depend on timing.

import { pool, sleep } from "./driver-cases.mjs";

const TENANT = "coalesce(current_setting('app.tenant', true), '')";

function createRandom() {
  let state = Number(BigInt(process.env.SPRAG_SEED ?? 1) % 2n ** 32n);
  return (limit) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * limit);
  };
}

const scaled = (count) => (process.env.SPRAG_SOAK ? 10 * count : count);

/** Each connection has its own rows, so no real connection waits. */
function chooseStatement(random, writer, savepoints) {
  const slot = random(4);
  const insert = `INSERT INTO cells VALUES (${writer}, ${slot}, ${random(100)}, ${TENANT})`;
  const name = savepoints.at(-1 - random(2)) ?? "missing";
  const weighted = [
    [4, "BEGIN"],
    [2, "COMMIT"],
    [1, "ROLLBACK"],
    [4, `SAVEPOINT s${random(3)}`],
    [savepoints.length > 0 ? 1 : 0, `RELEASE ${name}`],
    [savepoints.length > 0 ? 4 : 0, `ROLLBACK TO ${name}`],
    [1, `SET LOCAL app.tenant = 't${random(100)}'`],
    [1, insert],
    [5, `${insert} ON CONFLICT (writer, slot) DO UPDATE SET amount = cells.amount + 1 RETURNING *`],
    [2, `DELETE FROM cells WHERE writer = ${writer} AND slot = ${slot}`],
    [3, `SELECT sum(amount), ${TENANT} AS tenant FROM cells WHERE writer = ${writer}`],
  ];
  const choices = weighted.flatMap(([weight, text]) => Array(weight).fill(text));
  return choices[random(choices.length)];
}

/** One task alternates between the connections, but stays with one that is in a transaction. */
async function alternate() {
  const random = createRandom();
  const clients = [await pool.connect(), await pool.connect(), await pool.connect()];
  let inTransaction;
  const savepoints = clients.map(() => []);
  const trace = [];
  for (let step = 0; step < scaled(200); step++) {
    const writer = inTransaction ?? random(clients.length);
    const text = chooseStatement(random, writer, savepoints[writer]);
    const { command, rowCount, rows, code, message } = await clients[writer].query(text).catch((error) => error);
    if (command === "SAVEPOINT") savepoints[writer].push(text.split(" ")[1]);
    if (text === "COMMIT" || text === "ROLLBACK") savepoints[writer] = [];
    if (text === "BEGIN") inTransaction = writer;
    if (text === "COMMIT" || text === "ROLLBACK") inTransaction = undefined;
    trace.push(`${writer}: ${text}: ${code ?? message ?? JSON.stringify([command, rowCount, rows])}`);
  }
  for (const client of clients) {
    await client.query(random(2) ? "COMMIT" : "ROLLBACK");
    client.release();
  }
  return trace;
}

/** Concurrent tasks read and write the same rows under a lock. */
async function contend() {
  const random = createRandom();
  const runTask = async (name, id, choices) => {
    if (choices & 1) await sleep(1);
    const client = await pool.connect();
    await client.query("BEGIN");
    const { rows } = await client.query("SELECT balance FROM accounts WHERE id = $1 FOR UPDATE", [id]);
    if (choices & 2) await sleep(1);
    await client.query("UPDATE accounts SET balance = $2 WHERE id = $1", [id, rows[0].balance + choices]);
    await client.query(choices & 4 ? "ROLLBACK" : "COMMIT");
    client.release();
    if (choices & 8) await pool.query("UPDATE accounts SET balance = balance + 1000 WHERE id = $1", [id]);
  };
  for (let round = 0; round < scaled(2); round++) {
    await Promise.all([1, 2, 3, 4].map((task) => runTask(`${round}.${task}`, 1 + random(2), random(16))));
  }
}

export const generatedCases = { alternatingConnections: alternate, queuedTasks: contend };
