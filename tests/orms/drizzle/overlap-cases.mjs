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

/** The transaction awaits the first of two pool statements. On real connections, the second waits for its lock. */
const raceWithLock =
  (lock, write = "UPDATE accounts SET balance = balance + 1000 WHERE id = 1") =>
  async () => {
    let blocked;
    await transact(async (client) => {
      await client.query(lock);
      await increment(client, () => {
        const awaited = pool.query("UPDATE accounts SET balance = 7 WHERE id = 3");
        blocked = pool.query(write);
        return awaited;
      });
    });
    await blocked;
  };

export const overlapCases = {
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

  poolUnderTimeout: () =>
    withClient(async (client) => {
      const timeout = setTimeout(() => {}, 3_600_000);
      await client.query("BEGIN; UPDATE accounts SET balance = 1");
      await pool.query("UPDATE invoices SET total = 1");
      await client.query("UPDATE accounts SET balance = 2; ROLLBACK");
      clearTimeout(timeout);
    }),

  generatedIdBeforeFirstWrite: () =>
    withClient(async (client) => {
      await client.query("BEGIN; SELECT count(*) FROM accounts");
      const { rows } = await pool.query("INSERT INTO invoices (account_id) VALUES (1) RETURNING id");
      await client.query("INSERT INTO notes VALUES ('undone'); ROLLBACK");
      return rows;
    }),

  changedResult: () =>
    withClient(async (client) => {
      await client.query("BEGIN; INSERT INTO notes VALUES ('undone')");
      await pool.query("INSERT INTO invoices (account_id) VALUES (1) RETURNING id");
      await outcome(client.query("ROLLBACK"));
    }),

  overtakenLock: () =>
    withClient(async (client) => {
      await client.query("BEGIN; SELECT * FROM accounts WHERE id = 1 FOR UPDATE");
      await pool.query("SELECT * FROM accounts FOR UPDATE SKIP LOCKED");
      await outcome(client.query("UPDATE accounts SET balance = 1 WHERE id = 1"));
      await outcome(client.query("COMMIT"));
    }),

  lockThroughView: raceWithLock("SELECT * FROM balances WHERE id = 1 FOR UPDATE"),
  lockThroughTrigger: raceWithLock("INSERT INTO holds VALUES (1)"),
  lockThroughFunction: raceWithLock("INSERT INTO notes VALUES (claim_account())"),
  writeThroughView: raceWithLock("INSERT INTO holds VALUES (1)", "UPDATE balances SET balance = 0 WHERE id = 1"),

  skipLockedInFunction() {
    const claim = async (client, pause) => {
      const { rows } = await client.query("SELECT claim_account() AS id");
      await pause?.();
      await client.query("UPDATE accounts SET balance = balance + 1 WHERE id = $1", [rows[0].id]);
    };
    return transact((outer) => claim(outer, () => transact(claim)));
  },

  async poolInsertWithForeignKey() {
    const charge = async (client) => {
      await client.query("UPDATE accounts SET name = name WHERE id = 1");
      await increment(client, () => pool.query("INSERT INTO invoices (account_id) VALUES (1)"));
    };
    await Promise.all([charge, charge, charge].map(transact));
  },

  async lockAroundPoolStatements() {
    const guarded = async (client) => {
      await client.query("SELECT pg_advisory_xact_lock(7)");
      await increment(pool, () => sleep(1));
    };
    await Promise.all([guarded, guarded, guarded].map(transact));
  },
};

/** Long enough for the driver to take the timer for a timeout. */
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

  /** The other writers start late, as if the first transaction awaited them. */
  async slowResponses() {
    const request = () => fetch(process.env.SLOW_URL).then((response) => response.text());
    const add = async (client) => {
      await client.query("INSERT INTO holds VALUES (1)");
      await increment(client, request);
      await pool.query("INSERT INTO invoices (account_id) VALUES (2)");
    };
    await Promise.all([
      transact(add),
      sleep(100).then(() => transact(add)),
      sleep(200).then(() => pool.query("UPDATE accounts SET balance = balance + 1000 WHERE id = 1")),
    ]);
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

  async advisoryLockDuringSleep() {
    const add = (pause) =>
      transact((client) => client.query("SELECT pg_advisory_xact_lock(7)").then(() => increment(pool, pause)));
    let second;
    await add(() => {
      second = add(() => {});
      return longSleep();
    });
    await second;
  },
};
