// A job's connection ends between any two statements. The job must then be transient, and take effect once.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { describe, test } from "node:test";
import { failed } from "@sprag/client/service";
import { CUTS, startCuttingProxy } from "./cutting-proxy.mjs";
import { DONE, createUrl, openWithTables, readColumn, run, runJob, withoutOptional } from "./databases.mjs";

const PAID = { result: "done", publish: [{ entity: "mail", type: "Paid" }] };
/** What a job does with the error of one of its statements. */
const REACTIONS = {
  "goes on": () => {},
  "tries again": (error, again) => again(),
  "declines the payment": () => Promise.reject(failed("declined")),
  "does not catch it": (error) => Promise.reject(error),
};
const shorten = (object, count) => Object.entries(object).slice(0, process.env.SPRAG_SOAK ? undefined : count);

async function openPayments(context, name, dialect, url) {
  const driver = await openWithTables(context, name, dialect, {}, url);
  await driver.transact((tx) => driver.execute(tx, "CREATE TABLE payments (entry text UNIQUE)"));
  await driver.transact((tx) => driver.execute(tx, "CREATE TABLE entries (entry text)"));
  return driver;
}

/** Delivers a payment of two statements. `pause` runs before, between and after them. */
function pay({ database, transact, execute }, { id, isJoined, react, pause }) {
  return run(
    (message) => {
      async function job(tx) {
        for (const part of [0, 1]) {
          await pause?.(part, tx);
          const insert = async () => execute(tx, `INSERT INTO entries VALUES ('${id} ${part}')`);
          await insert().catch((error) => react(error, insert));
        }
        await pause?.(2, tx);
        message.publish({ entity: "mail", type: "Paid" });
      }
      return isJoined ? transact((tx) => message.once(database.join(tx), job)) : message.once(database, job);
    },
    { id, session: id },
  );
}

/** Collects payments whose first delivery was interrupted, and checks that a second one completes each. */
function createLedger(driver, url) {
  const expected = [];
  return {
    async redeliver(payment, first, where) {
      assert.equal(first.result, "transient", `${where}: ${JSON.stringify(first)}`);
      assert.deepEqual(await pay(driver, { ...payment, pause: undefined }), PAID, where);
      this.expect(payment);
    },
    expect: ({ id }) => expected.push(`${id} 0`, `${id} 1`),
    check: async () => assert.deepEqual((await readColumn(url, "SELECT entry FROM entries")).sort(), expected.sort()),
  };
}

for (const name of ["pg", "drizzle", "kysely", "prisma", "sequelize"]) {
  for (const isJoined of name === "sequelize" ? [true] : [false, true]) {
    const skip = ["prisma", "sequelize"].includes(name) && withoutOptional;
    describe(`${name} on postgresql${isJoined ? ", joined" : ""}`, { skip }, () => {
      async function start(context) {
        const url = await createUrl("postgresql");
        const proxy = await startCuttingProxy(url);
        const driver = await openPayments(context, name, "postgresql", proxy.url);
        return { proxy, driver, ledger: createLedger(driver, url) };
      }

      for (const [how, cut] of shorten(CUTS, 1)) {
        test(how, async (context) => {
          const { proxy, driver, ledger } = await start(context);
          for (const [reaction, react] of shorten(REACTIONS, 1)) {
            // Drizzle's own db.transaction leaks a connection on which BEGIN fails, so its pool could not close.
            for (let after = name === "drizzle" && isJoined ? 1 : 0; ; after++) {
              const payment = { id: randomUUID(), isJoined, react };
              const { result: first, hasCut } = await proxy.cutDuring(cut, after, () => pay(driver, payment));
              if (hasCut) {
                await ledger.redeliver(payment, first, `after ${after} statements, the job ${reaction}`);
                continue;
              }
              assert.deepEqual(first, PAID);
              assert.ok(after >= 6, "BEGIN, the marker, two inserts, the outcome and COMMIT were each cut");
              ledger.expect(payment);
              break;
            }
          }
          await ledger.check();
        });
      }

      test("the connection closes while the job does other work", async (context) => {
        const { proxy, driver, ledger } = await start(context);
        for (const [reaction, react] of Object.entries(REACTIONS)) {
          for (const at of [0, 1, 2]) {
            const payment = { id: randomUUID(), isJoined, react, pause: (gap) => gap === at && proxy.closeIdle() };
            await ledger.redeliver(payment, await pay(driver, payment), `in gap ${at}, the job ${reaction}`);
          }
        }
        await ledger.check();
      });

      if (isJoined && name !== "sequelize") return;
      test("a part of a failed job that runs on cannot write", async (context) => {
        const { driver, ledger } = await start(context);
        const { database, transact, execute } = driver;
        const events = new EventEmitter();
        let late;
        function job(tx) {
          late = once(events, "ended").then(() => execute(tx, "INSERT INTO entries VALUES ('late')"));
          return Promise.all([late, execute(tx, "DO 'BEGIN RAISE deadlock_detected; END'")]);
        }
        const { result } = await run((message) =>
          isJoined ? transact((tx) => message.once(database.join(tx), job)) : message.once(database, job),
        );
        events.emit("ended");
        await assert.rejects(late);
        assert.equal(result, "transient");
        await ledger.check();
      });
    });
  }
}

for (const [name, connectionOf] of [
  ["pg", (db) => db],
  ["drizzle", (db) => db.$client],
]) {
  describe(`better-sqlite3${name === "drizzle" ? " with drizzle" : ""}`, { skip: withoutOptional }, () => {
    test("the connection is closed during the job", async (context) => {
      const driver = await openPayments(context, name, "sqlite");
      const ledger = createLedger(driver, driver.url);
      for (const [reaction, react] of Object.entries(REACTIONS)) {
        for (const at of [0, 1, 2]) {
          const payment = { id: randomUUID(), react, pause: (gap, db) => gap === at && connectionOf(db).close() };
          await ledger.redeliver(payment, await pay(driver, payment), `in gap ${at}, the job ${reaction}`);
        }
      }
      await ledger.check();
    });

    test("a job that goes on after SQLite has rolled back commits nothing", async (context) => {
      const { database, execute, url } = await openPayments(context, name, "sqlite");
      const insert = "INSERT INTO entries VALUES ('late')";
      for (const goOn of [
        (db) => execute(db, insert),
        (db, prepared) => prepared.run(),
        (db, prepared) => connectionOf(db).transaction(() => prepared.run())(),
        (db, prepared) =>
          connectionOf(db)
            .transaction(() => prepared.run())
            .immediate(),
      ]) {
        const { kind } = await runJob(database, (db) => {
          const prepared = connectionOf(db).prepare(insert);
          assert.throws(() => execute(db, "INSERT OR ROLLBACK INTO payments VALUES (1), (1)"));
          goOn(db, prepared);
        });
        assert.deepEqual([kind, await readColumn(url, "SELECT entry FROM entries")], ["once-aborted", []]);
      }
      const nested = (db) => connectionOf(db).transaction(() => execute(db, insert))();
      assert.deepEqual(await runJob(database, nested), DONE);
      assert.deepEqual(await readColumn(url, "SELECT entry FROM entries"), ["late"]);
    });
  });
}
