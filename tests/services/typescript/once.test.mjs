// The adapters of `once`.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:net";
import { describe, test } from "node:test";
import { deliver, discard, postgresql, sqlite } from "@sprag/client/service";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import {
  DONE,
  admin,
  createUrl,
  open,
  openWithTables,
  readColumn,
  run,
  runJob,
  withoutOptional,
} from "./databases.mjs";
import { startWorker } from "./fake-host.mjs";

/** Starts a job that stays in its transaction until `release`. */
async function holdJob(target) {
  const events = new EventEmitter();
  const started = once(events, "started");
  const result = runJob(target, () => Promise.all([once(events, "released"), events.emit("started")]));
  await Promise.race([started, result.then((early) => assert.fail(JSON.stringify(early)))]);
  return () => (events.emit("released"), result);
}

async function unusedUrl() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return `postgres://postgres@127.0.0.1:${port}/postgres`;
}

for (const dialect of ["postgresql", "sqlite"]) {
  for (const name of ["pg", "drizzle", "kysely", "prisma"]) {
    describe(`${name} on ${dialect}`, { skip: (name === "prisma" || dialect === "sqlite") && withoutOptional }, () => {
      test("tables are missing until the schema's SQL has run", async (context) => {
        const { database, transact, execute } = await open(context, name, dialect);
        const { kind, text } = await runJob(database);
        assert.equal(kind, "once-setup");
        assert.match(text, /createTables/);
        const statements = { postgresql, sqlite }[dialect].schema.trim().split(/;\s*/).filter(Boolean);
        for (const statement of statements) await transact((tx) => execute(tx, statement));
        assert.deepEqual(await runJob(database), DONE);
      });

      test("several instances create the tables at once", async (context) => {
        const first = await open(context, name, dialect);
        const others = dialect === "sqlite" ? [first] : [await open(context, name, dialect, {}, first.url), first];
        await Promise.all([first, ...others].map(({ database }) => database.createTables()));
        assert.deepEqual(await runJob(first.database), DONE);
      });

      test("join refuses anything that is not in a transaction", async (context) => {
        const { database, handle } = await openWithTables(context, name, dialect);
        for (const value of [handle, undefined]) {
          assert.match((await runJob(database.join(value), assert.fail)).text, /not in a transaction/);
        }
      });

      test("two jobs cannot join one transaction at the same time", async (context) => {
        const { database, transact } = await openWithTables(context, name, dialect);
        let first;
        await transact(async (tx) => {
          const finished = new EventEmitter();
          first = run(async (message) => {
            const second = () => runJob(database.join(tx)).then((result) => finished.emit("second", result));
            await message.once(database.join(tx), second);
            finished.emit("first");
            throw new Error("ends before the commit");
          });
          const [[second]] = await Promise.all([once(finished, "second"), once(finished, "first")]);
          assert.match(second.text, /another message's job/);
        });
        assert.equal((await first).text, "ends before the commit");
      });

      test("a joined transaction that rolls back sends no effects", async (context) => {
        const { database, transact } = await openWithTables(context, name, dialect);
        const result = await run(async (message) => {
          const rollingBack = transact(async (tx) => {
            await message.once(database.join(tx), () => message.reply({ type: "Lost" }));
            throw new Error("roll back");
          });
          await assert.rejects(rollingBack, /roll back/);
        });
        assert.deepEqual([result.kind, result.reply], ["once-aborted", undefined]);
      });

      test("a failed job is undone even if the handler commits the joined transaction", async (context) => {
        const { database, transact, execute, url } = await openWithTables(context, name, dialect);
        await transact((tx) => execute(tx, "CREATE TABLE payments (amount int)"));
        async function job(tx) {
          await execute(tx, "INSERT INTO payments VALUES (100)");
          throw new Error("declined");
        }
        const handler = (message) => transact((tx) => assert.rejects(message.once(database.join(tx), job)));
        assert.equal((await run(handler, { id: "m" })).text, "declined");
        assert.deepEqual(await readColumn(url, "SELECT amount FROM payments"), []);
        assert.deepEqual(await runJob(database, undefined, { id: "m" }), DONE);
      });

      test("the result waits for a once that the handler has not awaited", async (context) => {
        const { database } = await openWithTables(context, name, dialect);
        const result = await run((message) => void message.once(database, () => Promise.reject(new Error("late"))));
        assert.equal(result.text, "late");
      });

      test("a job's own network error is not taken for the database's", async (context) => {
        const { database } = await openWithTables(context, name, dialect);
        const error = Object.assign(new Error("refused"), { code: "ECONNREFUSED" });
        assert.equal((await runJob(database, () => Promise.reject(error))).kind, "exception");
      });

      test("purge deletes every marker beyond the retention", async (context) => {
        const { database, transact, execute } = await openWithTables(context, name, dialect, { retention: 60_000 });
        await runJob(database, () => {}, { id: "recent" });
        const numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2500)";
        const old = `SELECT CAST(i AS text), NULL, ${Date.now() - 61_000}, '{}' FROM n`;
        await transact((tx) => execute(tx, `${numbers} INSERT INTO sprag_markers ${old}`));
        assert.equal(await database.purge(), 2500);
        assert.deepEqual(await runJob(database, assert.fail, { id: "recent" }), DONE);
      });

      if (dialect === "sqlite") {
        test("a job that holds the connection makes the next one wait", async (context) => {
          const { database } = await openWithTables(context, name, dialect);
          const release = await holdJob(database);
          assert.equal((await runJob(database, assert.fail)).result, "wait");
          assert.deepEqual([await release(), await runJob(database)], [DONE, DONE]);
        });

        test("nothing commits after SQLite has rolled back, even if it was already sent", async (context) => {
          const { database, transact, execute, url } = await openWithTables(context, name, dialect);
          await transact((tx) => execute(tx, "CREATE TABLE seats (seat int UNIQUE)"));
          const job = (conflict) => (tx) => {
            const statements = [`INSERT OR ${conflict} INTO seats VALUES (1), (1)`, "INSERT INTO seats VALUES (2)"];
            return Promise.allSettled(statements.map(async (statement) => execute(tx, statement)));
          };
          const joining = (message) => transact((tx) => message.once(database.join(tx), job("ROLLBACK")));
          for (const result of [await runJob(database, job("ROLLBACK")), await run(joining)]) {
            assert.deepEqual([result.kind, await readColumn(url, "SELECT seat FROM seats")], ["once-aborted", []]);
          }
          assert.deepEqual(await runJob(database, job("ABORT")), DONE);
        });
        return;
      }

      test("createTables does not wait for a running job", async (context) => {
        const { database } = await openWithTables(context, name, dialect);
        const release = await holdJob(database);
        await database.createTables();
        assert.deepEqual(await release(), DONE);
      });

      test("a refused connection is transient", async (context) => {
        const { database } = await open(context, name, dialect, {}, await unusedUrl());
        assert.equal((await runJob(database, assert.fail)).result, "transient");
      });
    });
  }
}

for (const [name, adapt, execute] of [
  ["pg", postgresql.pg, (client, statement) => client.query(statement)],
  ["drizzle", (pool) => postgresql.drizzle(drizzle(pool)), (tx, statement) => tx.execute(statement)],
]) {
  describe(`the pool of ${name}`, () => {
    async function openPool(context) {
      const pool = new pg.Pool({ connectionString: await createUrl("postgresql"), max: 1 });
      context.after(() => pool.end());
      const database = adapt(pool);
      await database.createTables();
      return { pool, database };
    }

    test("a pool timeout is transient", async (context) => {
      const { pool, database } = await openPool(context);
      const release = await holdJob(database);
      pool.options.connectionTimeoutMillis = 1;
      assert.equal((await runJob(database, assert.fail)).result, "transient");
      assert.deepEqual(await release(), DONE);
    });

    test("a connection on which BEGIN fails leaves the pool", async (context) => {
      const { pool, database } = await openPool(context);
      pool.once("acquire", (client) => client.connection.stream.destroy());
      assert.equal((await runJob(database, assert.fail)).result, "transient");
      assert.deepEqual(await runJob(database), DONE);
    });

    test("a statement that fails between the job and the commit is not a success", async (context) => {
      const { database } = await openPool(context);
      let late;
      const job = (tx) => void (late = assert.rejects(execute(tx, "SELECT 1").then(() => execute(tx, "SELECT 1/0"))));
      // The first job also purges.
      await runJob(database);
      assert.match((await runJob(database, job)).text, /failed after the job had ended/);
      await late;
    });

    test("a connection to a standby is transient, and leaves the pool", async (context) => {
      const { pool, database } = await openPool(context);
      await pool.query("SET default_transaction_read_only = on");
      assert.equal((await runJob(database, assert.fail)).result, "transient");
      assert.deepEqual(await runJob(database), DONE);
    });

    test("once leaves no prepared statement", async (context) => {
      const { pool, database } = await openPool(context);
      assert.deepEqual(await runJob(database), DONE);
      assert.deepEqual((await pool.query("SELECT name FROM pg_prepared_statements")).rows, []);
    });
  });
}

test("adapters refuse a connection that jobs would share", async () => {
  const client = new pg.Client();
  assert.throws(() => postgresql.pg(client), /needs a Pool/);
  assert.throws(() => postgresql.drizzle(drizzle(client)), /needs a Pool/);
  assert.throws(() => sqlite.betterSqlite3({ inTransaction: false }), /opens a new connection/);
});

test("adapters refuse another driver's object, and once refuses a bare pool", async () => {
  assert.throws(() => postgresql.drizzle(admin), /drizzle-orm\/node-postgres/);
  assert.throws(() => sqlite.kysely(admin), /Kysely instance/);
  assert.throws(() => postgresql.prisma(admin), /PrismaClient of Prisma 7.*Prisma 8/);
  assert.throws(() => sqlite.drizzle(() => drizzle(admin)), /better-sqlite3/);
  assert.match((await runJob(admin)).text, /needs an adapter/);
});

test("Prisma's wait for a connection is transient when it times out", { skip: withoutOptional }, async (context) => {
  const { PrismaPg } = await import("@prisma/adapter-pg");
  const { PrismaClient } = await import("./generated/postgresql/index.js");
  const client = new PrismaClient({
    adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL, max: 1 }),
    transactionOptions: { maxWait: 1 },
  });
  context.after(() => client.$disconnect());
  async function whileConnectionIsTaken() {
    assert.equal((await runJob(postgresql.prisma(client), assert.fail)).result, "transient");
    assert.equal((await run(() => client.$transaction(assert.fail))).result, "transient");
  }
  await client.$transaction(whileConnectionIsTaken, { maxWait: 600_000, timeout: 600_000 });
});

test("a synchronous SQLite transaction cannot be joined", { skip: withoutOptional }, async (context) => {
  const { database, handle: db } = await openWithTables(context, "drizzle", "sqlite");
  for (const choose of [(tx) => tx, () => db]) {
    const result = await run((message) => {
      db.transaction((tx) => void message.once(database.join(choose(tx)), assert.fail));
    });
    assert.match(result.text, /not in a transaction/);
  }
  assert.deepEqual(db.all("SELECT marker FROM sprag_markers"), []);
});

test(
  "a joined connection refuses an earlier statement only during the job",
  { skip: withoutOptional },
  async (context) => {
    const { database, handle: db, url } = await openWithTables(context, "pg", "sqlite");
    const insert = db.exec("CREATE TABLE seats (seat int UNIQUE)").prepare("INSERT OR ROLLBACK INTO seats VALUES (?)");
    const { kind } = await run((message) =>
      message.once(database.join(db.exec("BEGIN")), () => {
        insert.run(1);
        assert.throws(() => insert.run(1), /UNIQUE/);
        insert.run(2);
      }),
    );
    insert.run(3);
    assert.deepEqual([kind, await readColumn(url, "SELECT seat FROM seats")], ["once-aborted", [3]]);
  },
);

test("deliver tells a repeat from another message with the same id", async (context) => {
  const { database } = await openWithTables(context, "pg", "postgresql");
  const handlers = { "*": (message) => message.once(database, () => {}) };
  const first = { id: "m", type: "Paid", session: "ada", json: 100 };
  assert.deepEqual([await deliver(handlers, first), await deliver(handlers, first)], [DONE, DONE]);
  for (const change of [{ type: "Refunded" }, { session: "bob" }, { session: undefined }, { json: 101 }]) {
    assert.equal((await deliver(handlers, { ...first, ...change })).kind, "once-conflict");
  }
});

test("after-once lists the refused effects, within a limit", async (context) => {
  const { database } = await openWithTables(context, "pg", "postgresql");
  const { kind, text } = await run(async (message) => {
    await message.once(database, () => {});
    assert.throws(() => message.cancelTimer("reminder"));
    assert.throws(() => message.setTimer("survey", 1, { type: "Ask" }));
    const mail = { entity: "mail", type: "Paid", body: "a".repeat(1000) };
    for (let count = 0; count < 20; count++) assert.throws(() => message.publish(mail));
    discard("old");
  });
  assert.equal(kind, "after-once");
  assert.match(text, /of the timer "reminder"; the timer "survey" of type "Ask"; a message of type "Paid" to "mail"/);
  assert.match(text, /with the body "a{199}\.\.\.; and 3 more$/);
});

test("sprag forget fails if the application has not stated its databases", async (context) => {
  const { host } = await startWorker(context, { "*": assert.fail });
  const { result } = await host.erase(["ada"]);
  assert.equal(result.kind, "once-setup");
  assert.match(result.text, /databases.*empty list/);
});

test("an effect from concurrent code while the job runs rolls the job back", async (context) => {
  const { database } = await openWithTables(context, "pg", "postgresql");
  const events = new EventEmitter();
  const handler = (message) => {
    const other = once(events, "started").then(() => message.publish({ entity: "mail", type: "Mail" }));
    return Promise.all([message.once(database, () => (events.emit("started"), other)), other]);
  };
  assert.match((await run(handler, { id: "m" })).text ?? "", /outside the job/);
  assert.deepEqual(await runJob(database, undefined, { id: "m" }), DONE);
});

test("an effect from a driver's callback fails, and one after awaiting it is stored", async (context) => {
  const { database } = await openWithTables(context, "pg", "postgresql");
  const publish = (message) => message.publish({ entity: "mail", type: "Mail" });
  const inCallback = (message) =>
    message.once(database, (client) => new Promise((end) => client.query("SELECT 1", () => end(publish(message)))));
  const afterAwait = (message) =>
    message.once(database, (client) => client.query("SELECT 1").then(() => publish(message)));
  assert.match((await run(inCallback, { id: "m" })).text ?? "", /outside the job/);
  for (const handler of [afterAwait, inCallback]) assert.equal((await run(handler, { id: "m" })).publish.length, 1);
});

test("an error is not the job's own answer while a joined transaction can still commit", async (context) => {
  const { database, transact } = await openWithTables(context, "pg", "postgresql");
  const events = new EventEmitter();
  let committed;
  const { host } = await startWorker(context, {
    async Test(message) {
      committed = transact(async (tx) => {
        await message.once(database.join(tx), () => {});
        await Promise.all([once(events, "commit"), events.emit("finished")]);
      });
      await Promise.all([committed, once(events, "finished").then(() => Promise.reject(new Error("other work")))]);
    },
  });
  const { result, cause } = await host.run();
  events.emit("commit");
  await committed;
  assert.deepEqual([result.text, cause], ["other work", "after-commit"]);
});

test("an error of the commit is the job's own answer only if the database has refused it", async (context) => {
  const pool = new pg.Pool({ connectionString: await createUrl("postgresql"), max: 1 });
  context.after(() => pool.end());
  const database = postgresql.pg(pool);
  await database.createTables();
  await pool.query("CREATE TABLE seats (seat int UNIQUE DEFERRABLE INITIALLY DEFERRED)");
  const { host } = await startWorker(context, {
    Test: (message) => message.once(database, (client) => client.query(message.json())),
  });
  const refused = await host.run({ data: '"INSERT INTO seats VALUES (1), (1)"' });
  assert.deepEqual([refused.result.result, refused.cause], ["failed", undefined]);

  // Fakes pg's query_timeout, which gives up on a statement that the server still completes.
  pool.once("acquire", (client) => {
    const query = client.query.bind(client);
    client.query = async (statement) => {
      const result = await query(statement);
      if (statement === "COMMIT") throw new Error("Query read timeout");
      return result;
    };
  });
  const open = await host.run({ data: '"INSERT INTO seats VALUES (2)"' });
  assert.deepEqual([open.result.text, open.cause], ["Query read timeout", "after-commit"]);
});
