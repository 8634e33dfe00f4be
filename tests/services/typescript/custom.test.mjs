// The adapter that consists of one function.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { postgresql } from "@sprag/client/service";
import { DONE, admin, open, openWithTables, readColumn, run, runJob, withoutOptional } from "./databases.mjs";
import { startWorker } from "./fake-host.mjs";

const joining =
  ({ database, transact }, job) =>
  (message) =>
    transact((tx) => message.once(database.join(tx), () => job(message, tx)));

for (const [name, dialect] of [
  ["custom", "postgresql"],
  ["sequelize", "postgresql"],
  ["custom", "sqlite"],
]) {
  const skip = (name === "sequelize" || dialect === "sqlite") && withoutOptional;
  describe(`${name} on ${dialect}`, { skip }, () => {
    test("a job runs once, until its session is erased", async (context) => {
      const driver = await open(context, name, dialect);
      let runs = 0;
      const Test = joining(driver, (message) => message.reply({ type: "Receipt", json: `$1 :a ? $$ '${++runs}` }));
      const { host } = await startWorker(context, { Test }, { databases: [driver.database] });
      assert.equal((await host.run()).result.kind, "once-setup");
      assert.deepEqual((await host.erase(["ada"])).result.reply.data, { markers: 0 });

      await Promise.all([driver.database.createTables(), driver.database.createTables()]);
      const message = { spragkey: "1".repeat(64), spragsession: "ada", spragdispatched: String(Date.now()) };
      const result = { result: "done", reply: { type: "Receipt", data: "$1 :a ? $$ '1" } };
      assert.deepEqual([(await host.run(message)).result, (await host.run(message)).result], [result, result]);
      assert.deepEqual((await host.erase(["ada"])).result.reply.data, { markers: 1 });
      assert.deepEqual([(await host.run(message)).result, runs], [DONE, 1]);
      assert.equal(await driver.database.purge(), 0);
    });

    test("once needs a transaction", async (context) => {
      const { database } = await openWithTables(context, name, dialect);
      assert.match((await runJob(database, assert.fail)).text, /database\.join\(transaction\)/);
      assert.match((await runJob(database.join(undefined), assert.fail)).text, /not in a transaction/);
    });
  });
}

test("a function that ignores the transaction, or returns no rows, is refused", async () => {
  const onPool = postgresql.custom(async (sql, parameters) => (await admin.query(sql, parameters)).rows);
  assert.match((await runJob(onPool.join({}), assert.fail)).text, /not in a transaction/);
  for (const returned of [undefined, { rows: [] }, [[], 0]]) {
    assert.match((await runJob(postgresql.custom(() => returned).join({}), assert.fail)).text, /list of objects/);
  }
});

describe("Sequelize", { skip: withoutOptional }, () => {
  async function openPayments(context) {
    const driver = await openWithTables(context, "sequelize", "postgresql");
    const Payment = await driver.handle.define("payment", { amount: "integer" }).sync();
    return { ...driver, Payment };
  }

  test("a job's afterCommit rolls it back", async (context) => {
    const driver = await openPayments(context);
    const result = await run(
      joining(driver, async (message, transaction) => {
        await driver.Payment.create({ amount: 100 }, { transaction });
        transaction.afterCommit(assert.fail);
      }),
    );
    assert.equal(result.kind, "once-refused");
    assert.match(result.text, /afterCommit/);
    assert.deepEqual(await readColumn(driver.url, "SELECT amount FROM payments"), []);
  });

  test("an afterCommit from outside the job runs, but cannot publish", async (context) => {
    const { database, transact, Payment, url } = await openPayments(context);
    const result = await run((message) =>
      transact((transaction) => {
        transaction.afterCommit(() => message.publish({ entity: "mail", type: "Paid" }));
        return message.once(database.join(transaction), () => Payment.create({ amount: 100 }, { transaction }));
      }),
    );
    assert.deepEqual([result.kind, await readColumn(url, "SELECT amount FROM payments")], ["after-once", [100]]);
  });
});
