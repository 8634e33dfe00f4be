// Unit tests with a real database, as a handler's author writes them.

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";

import { Client, Pool } from "pg";

import { pool } from "./driver-cases.mjs";
import { failed, handler, publish } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";
import { TestHost } from "./sprag/testing/index.js";
import { workflow } from "./sprag/workflow.js";
import { db, notes } from "./suite.mjs";

const database = process.env.DATABASE_URL;
const store = sql.database("embedded");

const deliver = (Job, options) =>
  new TestHost(handler({ Job }), { database, ...options }).deliver("Job", { sessionId: "s" });
const note = async (body, connection = db) => void (await connection.insert(notes).values({ body }));
const readNotes = async () => (await db.select().from(notes).orderBy(notes.body)).map(({ body }) => body);
const announce = (eventType) => void publish({ entity: "jobs", eventType: String(eventType), json: {} });
const listPublished = (run) => run.published.map(({ eventType }) => eventType);
const ignoreRollback = (promise) => assert.rejects(promise, { message: "Rollback" });

async function succeed(job, options) {
  const run = await deliver(job, options);
  assert.equal(run.result, "done", run.text);
  return run;
}

beforeEach(async () => void (await db.delete(notes)));

test("only a successful run commits", async () => {
  const fail = () => note("undone").then(() => failed("deliberate"));
  await Promise.all([deliver(fail), succeed(() => note("kept"))]);
  assert.deepEqual(await readNotes(), ["kept"]);
});

test("a step that crashes writes once", async () => {
  const job = workflow({}, async (w) => {
    for (const name of ["a", "b"]) await w.step(name, () => db.transaction((tx) => note(name, tx)));
  });
  await succeed(job, { crashSteps: true });
  assert.deepEqual(await readNotes(), ["a", "b"]);
});

test("a transaction cannot span steps", async () => {
  const run = await deliver(workflow({}, (w) => db.transaction((tx) => w.step("a", () => note("a", tx)))));
  assert.equal(run.kind, "needs-step");
});

test("a transaction sends only its own statements, and keeps the SDK's earlier savepoint", async () => {
  const run = await succeed(async () => {
    await db.transaction((tx) => note("kept", tx));
    store.execute("SAVEPOINT a");
    await db.transaction((tx) => tx.transaction((inner) => note("undone", inner)));
    store.execute("ROLLBACK TO a");
  });
  const commands = run.statements.map(({ text }) => text.split(" ")[0].toUpperCase());
  // The suite's schema has a deferred constraint, and functions that change settings.
  const own = commands.filter((command) => !["SET", "RESET", "SELECT"].includes(command));
  assert.deepEqual(own, ["INSERT", "SAVEPOINT", "INSERT", "ROLLBACK"]);
  assert.deepEqual(await readNotes(), ["kept"]);
});

test("the SDK's sql cannot wait for a transaction", async () => {
  const run = await deliver(() => db.transaction(async () => assert.throws(() => store.execute("DELETE FROM notes"))));
  assert.equal(run.kind, "sql-overlap");
});

for (const isConcurrent of [false, true]) {
  test(`a rollback drops only its own messages (concurrent: ${isConcurrent})`, async () => {
    async function importLine(line) {
      const transaction = db.transaction(async (tx) => {
        announce(line);
        await note(line, tx);
        if (line === "1") tx.rollback();
      });
      await (line === "1" ? ignoreRollback(transaction) : transaction);
      announce(`after ${line}`);
    }
    const run = await succeed(async () => {
      const lines = ["0", "1", "2"];
      if (isConcurrent) await Promise.all(lines.map(importLine));
      else for (const line of lines) await importLine(line);
    });
    assert.deepEqual(listPublished(run), ["0", "after 0", "after 1", "2", "after 2"]);
    assert.deepEqual(await readNotes(), ["0", "2"]);
  });
}

test("a rollback that drops another task's message fails the run", async () => {
  const sleep = (delay) => new Promise((resolve) => setTimeout(resolve, delay));
  /** The other task publishes while the transaction waits. */
  const overlap = (begin, end) => async () => {
    let isOpen = false;
    const other = async () => {
      while (!isOpen) await sleep(2);
      announce("other");
    };
    const published = other();
    await begin(async (tx) => {
      isOpen = true;
      await published;
      end(tx);
    }).catch(() => {});
  };
  const begin = (use) => db.transaction(use);
  const nested = (use) => db.transaction((tx) => tx.transaction(use).catch(() => {}));
  for (const start of [begin, nested]) {
    assert.equal((await deliver(overlap(start, (tx) => tx.rollback()))).kind, "sql-overlap");
  }
  assert.deepEqual(listPublished(await succeed(overlap(begin, () => {}))), ["other"]);
  const own = (tx) => sleep(2).then(() => [announce("own"), tx.rollback()]);
  assert.deepEqual(listPublished(await succeed(() => ignoreRollback(db.transaction(own)))), []);
});

test("savepoints, aborted commits and disconnections drop messages", async () => {
  const run = await succeed(async () => {
    await db.transaction(async (tx) => {
      announce("outer");
      await ignoreRollback(tx.transaction(async (inner) => [announce("undone"), inner.rollback()]));
      await tx.transaction(async () => announce("inner"));
    });
    await db.transaction(async (tx) => [announce("aborted"), await assert.rejects(tx.execute("SELECT 1 / 0"))]);
    for (const text of ["DELETE FROM notes", "TABLE notes"]) {
      const client = new Client(database);
      await client.connect();
      await client.query(`BEGIN; ${text}`);
      announce(text.split(" ")[0]);
      await client.end();
    }
  });
  assert.deepEqual(listPublished(run), ["outer", "inner"]);
});

test("an open transaction fails the run, whether or not it has written", async () => {
  const leak = (text, result) => () => pool.query(`BEGIN; ${text}`).then(() => announce("sent") ?? result);
  for (const text of ["INSERT INTO notes VALUES ('undone')", "TABLE notes", ""]) {
    assert.equal((await deliver(leak(text))).kind, "sql-aborted", text);
    assert.equal((await deliver(leak(text, failed("own")))).kind, "own", text);
  }
  assert.deepEqual(await readNotes(), []);
});

test("a transaction that a dropped timer cuts off before its first write publishes nothing", async () => {
  const transaction = async (tx) => {
    announce("created");
    await new Promise((resolve) => setTimeout(resolve, 50));
    await note("lost", tx);
  };
  const run = await deliver(() => void db.transaction(transaction));
  assert.deepEqual([run.kind, run.published], ["refused", []]);
  const ignoring = await deliver(() => void db.transaction(transaction), { ignoreRefusals: ["timer"] });
  assert.deepEqual([ignoring.result, ignoring.published], ["failed", []]);
});

test("a transaction that only reads keeps its messages if it commits", async () => {
  const run = await succeed(() => db.transaction(async (tx) => announce((await tx.select().from(notes)).length)));
  assert.deepEqual(listPublished(run), ["0"]);
});

test("the commit waits for the transactions of a caught Promise.all", async () => {
  const insert = (body) => db.transaction((tx) => (body === "a" ? tx.rollback() : note(body, tx)));
  await succeed(() => ignoreRollback(Promise.all(["a", "b", "c"].map(insert))));
  assert.deepEqual(await readNotes(), ["b", "c"]);
});

test("a failure names the cause behind the ORM's error", async () => {
  const run = await deliver(() => note("twice").then(() => note("twice")));
  assert.match(run.text, /Failed query[^]*notes_pkey/);
});

test("an unsafe request after a write is not sent", async () => {
  const job = () => note("a").then(() => fetch("https://mail.example/", { method: "POST" }).then(() => {}));
  const http = () => ({});
  const run = await deliver(job, { http });
  assert.deepEqual([run.kind, run.requests], ["request-after-write", []]);
  await succeed(job, { http, allowRequestsAfterWrites: true });
});

test("a join loses no column silently", async () => {
  const join = "SELECT i.id, a.id FROM invoices i JOIN accounts a ON a.id = account_id WHERE i.id = 1";
  assert.deepEqual((await succeed(() => assert.deepEqual(store.arrays(join), [[1, 2]]))).logs, []);
  for (const read of [(row) => row.id, (row) => ({ ...row }), JSON.stringify]) {
    assert.equal((await deliver(() => void read(store.one(join)))).kind, "sql-column");
  }
  await succeed(() => assert.equal(store.one("SELECT 1 AS id, 2 AS id, 3 AS own").own, 3));
});

test("the SDK's sql keeps its values and errors", () =>
  succeed(() => {
    const values = [2n ** 60n, "1.50", new Date(1), Uint8Array.of(0, 255), { a: [1] }, [1, null], true, null];
    const types = ["int8", "numeric", "timestamptz", "bytea", "jsonb", "int[]", "bool", "date"];
    assert.throws(() => store.execute("INSERT INTO notes VALUES ('a'), ('a')"), { constraint: "notes_pkey" });
    assert.deepEqual(store.arrays(`SELECT ${types.map((type, i) => `$${i + 1}::${type}`)}`, values), [values]);
  }));

test("another address fails the run, unless it is an alias", async () => {
  const replica = new Pool({ host: "replica.invalid", database: "shop" });
  const job = () => replica.query("INSERT INTO notes VALUES ('replica')").then(() => {});
  assert.equal((await deliver(() => job().catch(() => {}))).kind, "sql-refused");
  assert.match((await deliver(job)).text, /replica.invalid:5432\/shop is not the endpoint's store/);
  assert.deepEqual(await readNotes(), []);
  await succeed(job, { sqlAliases: ["replica.invalid/shop"] });
  assert.deepEqual(await readNotes(), ["replica"]);
});

test("a refused statement or isolation level fails the run, even if it is caught", async () => {
  const options = "-c default_transaction_isolation=serializable";
  const connect = () => assert.rejects(new Pool({ connectionString: database, options }).query("SELECT 1"));
  assert.match((await deliver(connect)).text, /isolation level/);
  const commit = () => assert.throws(() => store.execute("COMMIT"), { kind: "sql-refused" });
  assert.equal((await deliver(commit)).kind, "sql-refused");
});

test("pg needs the database option", () =>
  assert.rejects(
    deliver(() => pool.query("SELECT 1").catch(() => {}), { database: undefined }),
    /`database` option/,
  ));
