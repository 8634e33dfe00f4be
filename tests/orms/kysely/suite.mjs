import { Kysely, PostgresDialect, sql } from "kysely";
import { jsonArrayFrom, jsonObjectFrom } from "kysely/helpers/postgres";
import Cursor from "pg-cursor";

import { SAMPLE, TIMES, driverCases, outcome, pool, sleep, typed } from "./driver-cases.mjs";
import { generatedCases } from "./generated-cases.mjs";
import { overlapCases, slowOverlapCases } from "./overlap-cases.mjs";
import { sessionCases } from "./session-cases.mjs";

export const db = new Kysely({ dialect: new PostgresDialect({ pool, cursor: Cursor }) });

const transact = (callback) => db.transaction().execute(callback);
const note = (connection, body) => connection.insertInto("notes").values({ body }).execute();
const setBalance = (connection, id, balance) =>
  connection.updateTable("accounts").set("balance", balance).where("id", "=", id).execute();
const deposit = (connection, id, amount) => setBalance(connection, id, (eb) => eb("balance", "+", amount));

export const cases = {
  ...driverCases,
  ...generatedCases,
  ...overlapCases,
  ...sessionCases,
  ...slowOverlapCases,

  write: () => transact((tx) => deposit(tx, 1, 5)).then(typed),

  async joins() {
    const joined = db.selectFrom("accounts").leftJoin("invoices", "account_id", "accounts.id").orderBy("name");
    const totals = ({ fn }) => ["name", fn.count("total").as("count"), fn.sum("total").as("total")];
    return [await joined.selectAll().orderBy("total").execute(), await joined.select(totals).groupBy("name").execute()];
  },

  async relations() {
    const related = (eb, table) => eb.selectFrom(table).selectAll().whereRef("account_id", "=", "accounts.id");
    const load = (table, relation) => db.selectFrom(table).selectAll().select(relation).orderBy("id").execute();
    return [
      await load("accounts", (eb) => jsonArrayFrom(related(eb, "invoices").orderBy("id")).as("invoices")),
      await load("invoices", (eb) => jsonObjectFrom(related(eb, "accounts")).as("account")),
    ];
  },

  async columnTypes() {
    await db
      .insertInto("samples")
      .values([SAMPLE, { id: SAMPLE.id.replace("0", "f") }])
      .execute();
    return typed(await db.selectFrom("samples").selectAll().orderBy("id").execute());
  },

  async times() {
    await db.insertInto("samples").values(TIMES).execute();
    const columns = ["price", "day", "local", "instant", sql`extract(epoch FROM instant)`.as("seconds")];
    return transact((tx) => tx.selectFrom("samples").select(columns).execute());
  },

  tooManyRows: async () => (await sql`SELECT generate_series(1, 10001)`.execute(db)).rows.length,

  async changes() {
    const insert = db.insertInto("accounts").values({ id: 3, name: "East", balance: 1 });
    const merge = db.mergeInto("invoices").using("accounts", "accounts.id", "account_id");
    return typed([
      await insert.onConflict((conflict) => conflict.column("id").doUpdateSet({ name: "East" })).execute(),
      await db.deleteFrom("invoices").where("id", "in", [1, 9]).execute(),
      await merge.whenMatched().thenUpdateSet({ total: 1 }).execute(),
    ]);
  },

  async stream() {
    const rows = [];
    for await (const row of db.selectFrom("accounts").selectAll().orderBy("id").stream(2)) {
      await note(db, row.name);
      rows.push(row);
    }
    return rows;
  },

  async nestedTransactions() {
    const tx = await db.startTransaction().execute();
    await note(tx, "outer");
    const inner = await tx.savepoint("inner").execute();
    await note(inner, "undone");
    const error = await outcome(deposit(inner, 3, -1));
    await inner.rollbackToSavepoint("inner").execute();
    await note(inner, "kept");
    await inner.releaseSavepoint("inner").execute();
    await tx.commit().execute();
    return error;
  },

  async failedTransactions() {
    await note(db, "before");
    return [
      await outcome(transact((tx) => note(tx, "undone").then(() => note(tx, "before")))),
      await transact(async (tx) => [await outcome(note(tx, "before")), await outcome(note(tx, "refused"))]),
      await outcome(note(db, "after")),
    ];
  },

  overlappingTransactions() {
    const add = (amount) =>
      transact(async (tx) => {
        const [{ balance }] = await tx.selectFrom("accounts").selectAll().where("id", "=", 1).forUpdate().execute();
        await sleep(1);
        await setBalance(tx, 1, balance + amount);
        await note(tx, `tried ${amount}`);
        if (amount % 2 === 0) throw new Error("declined");
      });
    return Promise.all([1, 2, 3, 4].map(add).map(outcome));
  },

  serializable: () =>
    db
      .transaction()
      .setIsolationLevel("serializable")
      .execute((tx) => deposit(tx, 1, 1))
      .then(typed),
};
