import { count, eq, inArray, relations, sql, sum } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import * as t from "drizzle-orm/pg-core";

import { SAMPLE, TIMES, config, driverCases, outcome, pool, sleep, typed } from "./driver-cases.mjs";
import { generatedCases } from "./generated-cases.mjs";
import { overlapCases } from "./overlap-cases.mjs";
import { sessionCases } from "./session-cases.mjs";

export const accounts = t.pgTable("accounts", { id: t.integer().primaryKey(), name: t.text(), balance: t.integer() });
const invoices = t.pgTable("invoices", { id: t.serial(), accountId: t.integer("account_id"), total: t.numeric() });
export const notes = t.pgTable("notes", { body: t.text() });
const custom = (name) => t.customType({ dataType: () => name })();
const samples = t.pgTable("samples", {
  id: t.uuid(),
  flag: t.boolean(),
  small: t.smallint(),
  big: t.bigint({ mode: "bigint" }),
  ratio: t.doublePrecision(),
  price: t.numeric(),
  code: t.char({ length: 4 }),
  day: t.date(),
  clock: t.time(),
  local: t.timestamp(),
  instant: t.timestamp({ withTimezone: true }),
  span: t.interval(),
  document: t.jsonb(),
  raw: t.json(),
  tags: t.text().array(),
  grid: t.integer().array().array(),
  plan: t.pgEnum("plan", ["free", "team"])(),
  address: t.inet(),
  place: t.point(),
  bytes: custom("bytea"),
  words: custom("tsvector"),
  period: custom("int4range"),
});
const schema = {
  accounts,
  invoices,
  accountRelations: relations(accounts, ({ many }) => ({ invoices: many(invoices) })),
  invoiceRelations: relations(invoices, ({ one }) => ({
    account: one(accounts, { fields: [invoices.accountId], references: [accounts.id] }),
  })),
};

export const db = drizzle(pool, { schema });
const byId = db
  .select()
  .from(accounts)
  .where(eq(accounts.id, sql.placeholder("id")))
  .prepare("by_id");

const note = (connection, body) => connection.insert(notes).values({ body });
const setBalance = (connection, id, balance) => connection.update(accounts).set({ balance }).where(eq(accounts.id, id));
const deposit = (connection, id, amount) => setBalance(connection, id, sql`${accounts.balance} + ${amount}`);

export const cases = {
  ...driverCases,
  ...generatedCases,
  ...overlapCases,
  ...sessionCases,

  write: () => db.transaction((tx) => deposit(tx, 1, 5).returning()),

  async joins() {
    const on = eq(invoices.accountId, accounts.id);
    const totals = { name: accounts.name, count: count(), total: sum(invoices.total) };
    return [
      await db.select().from(accounts).leftJoin(invoices, on).orderBy(accounts.id, invoices.id),
      await db.select(totals).from(accounts).innerJoin(invoices, on).groupBy(accounts.name).orderBy(accounts.name),
    ];
  },

  relations: async () => [
    await db.query.accounts.findMany({ with: { invoices: { orderBy: invoices.id } }, orderBy: accounts.id }),
    await db.query.invoices.findFirst({ with: { account: true }, where: eq(invoices.id, 3) }),
  ],

  async columnTypes() {
    await db.insert(samples).values([{ ...SAMPLE, place: [1.5, -2] }, { id: SAMPLE.id.replace("0", "f") }]);
    return typed(await db.select().from(samples).orderBy(samples.id));
  },

  async times() {
    await db.insert(samples).values(TIMES);
    const { price, day, local, instant } = samples;
    const seconds = sql`extract(epoch FROM ${instant})`;
    return db.transaction((tx) => tx.select({ price, day, local, instant, seconds }).from(samples));
  },

  tooManyRows: async () => (await db.execute(sql`SELECT generate_series(1, 10001)`)).rowCount,

  async changes() {
    const upsert = db.insert(accounts).values({ id: 3, name: "East", balance: 1 });
    return [
      await upsert.onConflictDoUpdate({ target: accounts.id, set: { name: sql`excluded.name` } }).returning(),
      await db.insert(invoices).values({ accountId: 3, total: "1.005" }).returning(),
      (await db.delete(invoices).where(inArray(invoices.id, [1, 2, 9]))).rowCount,
      await byId.execute({ id: 1 }),
      await byId.execute({ id: 3 }),
    ];
  },

  nestedTransactions: () =>
    db.transaction(async (tx) => {
      await note(tx, "outer");
      const undone = tx.transaction(async (inner) => {
        await inner.transaction((innermost) => note(innermost, "undone"));
        await deposit(inner, 3, -1);
      });
      const error = await outcome(undone);
      await tx.transaction((inner) => note(inner, "kept"));
      return error;
    }),

  async failedTransactions() {
    await note(db, "before");
    const rolledBack = await outcome(db.transaction((tx) => note(tx, "undone").then(() => tx.rollback())));
    const ignored = await db.transaction(async (tx) => {
      await note(tx, "aborted");
      return [await outcome(note(tx, "before")), await outcome(note(tx, "refused"))];
    });
    const readOnly = await outcome(db.transaction((tx) => note(tx, "read only"), { accessMode: "read only" }));
    await db.transaction((tx) => note(tx, "after"), { isolationLevel: "read committed" });
    return [rolledBack, ignored, readOnly];
  },

  overlappingTransactions() {
    const add = (amount) =>
      db.transaction(async (tx) => {
        const [{ balance }] = await tx.select().from(accounts).where(eq(accounts.id, 1)).for("update");
        await sleep(1);
        await setBalance(tx, 1, balance + amount);
        if (amount % 3 === 0) tx.rollback();
      });
    // More than the pool has connections.
    const transactions = Array.from({ length: 12 }, (_, amount) => add(amount));
    return Promise.all([...transactions, deposit(db, 1, 1000)].map(outcome));
  },

  poolInsideTransaction: () =>
    outcome(
      db.transaction(async (tx) => {
        await deposit(tx, 1, 1);
        await deposit(db, 2, 10);
        await db.transaction((independent) => note(independent, "kept"));
        await deposit(tx, 3, 100);
        tx.rollback();
      }),
    ),

  async readReplica() {
    const replica = drizzle({ connection: { ...config, options: "-c default_transaction_read_only=on" } });
    const routed = t.withReplicas(db, [replica]);
    await note(routed, "kept");
    await routed.transaction((tx) => deposit(tx, 1, 1));
    const rows = await routed.select().from(notes);
    return [rows, await outcome(note(replica, "refused")), await replica.$client.end()];
  },

  serializable: () => db.transaction((tx) => deposit(tx, 1, 1), { isolationLevel: "serializable" }).then(() => null),
};
