// Statements that run while another connection's transaction is open.

import { outcome, pool, sleep, withClient } from "./driver-cases.mjs";

const transact = (use) =>
  withClient(async (client) => {
    await client.query("BEGIN");
    await use(client);
    await client.query("COMMIT");
  });

/** Loses a concurrent update, unless the caller holds a lock. */
async function increment(client, pause) {
  const { rows } = await client.query("SELECT balance FROM accounts WHERE id = 1");
  await pause();
  await client.query("UPDATE accounts SET balance = $1 WHERE id = 1", [rows[0].balance + 1]);
}

/** Rolls back after `use`. */
const attempt = (use) =>
  withClient(async (client) => {
    await client.query("BEGIN");
    await use(client);
    await client.query("ROLLBACK");
  });
const announce = () => globalThis.announce?.();

export const overlapCases = {
  async rollbackBesideTask() {
    let isOpen = false;
    const other = async () => {
      while (!isOpen) await sleep(2);
      announce();
    };
    const announced = other();
    await attempt(() => ((isOpen = true), announced));
  },

  async rollbackBesideWokenTask() {
    let wake;
    const announced = new Promise((resolve) => (wake = resolve)).then(announce);
    await attempt(() => (wake(), announced));
  },

  /** The other task wakes during the transaction, and waits for its end. */
  async rollbackAfterWaking() {
    let wake;
    const other = new Promise((resolve) => (wake = resolve)).then(() => pool.query("SELECT 1")).then(announce);
    await attempt(async (client) => {
      announce();
      wake();
      await client.query("SELECT 1");
      announce();
    });
    await other;
  },

  /** The other task's timers fire during the transaction, but it has no effects then. */
  async rollbackOfOwnEffects() {
    let isOver = false;
    const other = async () => {
      while (!isOver) await sleep(2);
      announce();
    };
    await Promise.all([other(), attempt(() => sleep(10).then(announce)).then(() => (isOver = true))]);
  },

  /** The sum starts during the transfer, and must not see half of it. */
  async sumBesideTransfer() {
    let sum;
    await transact(async (client) => {
      await client.query("UPDATE accounts SET balance = balance + 50 WHERE id = 1");
      sum = pool.query("SELECT sum(balance) - 150 AS difference FROM accounts");
      await sleep(300);
      await client.query("UPDATE accounts SET balance = balance - 50 WHERE id = 2");
    });
    return (await sum).rows;
  },

  /** The wait can end at first, and no longer after the sleep. */
  async awaitedAfterSleep() {
    await transact(async (client) => {
      await client.query("UPDATE accounts SET balance = 1");
      const insert = pool.query("INSERT INTO notes VALUES ('kept')");
      await sleep(1);
      await insert;
    });
  },

  async lockAroundPoolStatements() {
    const guarded = async (client) => {
      await client.query("SELECT pg_advisory_xact_lock(7)");
      await increment(pool, () => sleep(1));
    };
    await Promise.all([guarded, guarded, guarded].map(transact));
  },
};

/** Long enough for the driver to warn about a waiting statement. */
const longSleep = () => sleep(2500);

/** A transaction starts a pool statement that its lock blocks, and passes that promise to `pause`. */
async function blockWrite(pause) {
  let write;
  await transact(async (client) => {
    await client.query("INSERT INTO holds VALUES (1)");
    await increment(client, () => {
      write = pool.query("UPDATE accounts SET balance = balance + 1000 WHERE id = 1");
      return pause(write);
    });
  });
  await write;
}

/** These take seconds, so CI does not run them. */
export const slowOverlapCases = {
  async sleepingTransactions() {
    const add = (client) => client.query("INSERT INTO holds VALUES (1)").then(() => increment(client, longSleep));
    await Promise.all([add, add].map(transact));
  },

  /** The other writers start while the first transaction awaits a response. */
  async slowResponses() {
    const request = () => fetch(process.env.SLOW_URL).then((response) => response.text());
    const add = async (client) => {
      await client.query("INSERT INTO holds VALUES (1)");
      await increment(client, request);
      await client.query("INSERT INTO invoices (account_id) VALUES (2)");
    };
    await Promise.all([
      transact(add),
      sleep(100).then(() => transact(add)),
      sleep(200).then(() => pool.query("UPDATE accounts SET balance = balance + 1000 WHERE id = 1")),
    ]);
  },

  async rollbackBesideResponse() {
    const announced = fetch(process.env.SLOW_URL).then(announce);
    await attempt(() => announced);
  },

  async rollbackAfterOwnResponse() {
    await Promise.all([fetch(process.env.SLOW_URL), attempt(() => fetch(process.env.SLOW_URL).then(announce))]);
  },

  /** The case returns at the first error, and the other two transactions must still commit. */
  async caughtPromiseAll() {
    const transactions = [1, 2, 3].map((id) =>
      withClient(async (client) => {
        await client.query("BEGIN");
        await client.query("UPDATE accounts SET balance = 7 WHERE id = $1", [id]);
        if (id > 1) await fetch(process.env.SLOW_URL).then((response) => response.text());
        await client.query(id > 1 ? "COMMIT" : "ROLLBACK");
        if (id === 1) throw new Error("declined");
      }),
    );
    const result = await outcome(Promise.all(transactions));
    // The runner reads the real driver's tables as soon as the case has returned.
    if (process.env.DATABASE_URL) await Promise.allSettled(transactions);
    return result;
  },

  async unrelatedWriteDuringSleep() {
    let write;
    await transact((client) =>
      increment(client, () => {
        write = pool.query("UPDATE invoices SET total = 1");
        return longSleep();
      }),
    );
    await write;
  },

  blockedWriteDuringSleep: () => blockWrite(longSleep),
  blockedWriteRacesSleep: () => blockWrite((write) => Promise.race([write, longSleep()])),
};
