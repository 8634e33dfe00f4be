// The jobs of harness/concurrency.py. None of them takes a lock.

import { and, desc, eq, relations } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { boolean, integer, pgTable, serial, text } from "drizzle-orm/pg-core";

import { pool } from "./driver-cases.mjs";

const payers = pgTable("payers", { id: integer().primaryKey(), name: text() });
const bills = pgTable("bills", { id: integer().primaryKey(), payerId: integer("payer_id"), paid: integer() });
const cards = pgTable("cards", { id: integer().primaryKey(), payerId: integer("payer_id"), used: boolean() });
const series = pgTable("series", { id: integer().primaryKey(), number: integer() });
const payments = pgTable("payments", { id: integer().primaryKey(), orderId: integer("order_id"), paid: boolean() });
const shipments = pgTable("shipments", { id: serial().primaryKey(), orderId: integer("order_id") });
const entries = pgTable("entries", { id: serial().primaryKey(), payerId: integer("payer_id"), balance: integer() });

const belongsToPayer = (table) =>
  relations(table, ({ one }) => ({ payer: one(payers, { fields: [table.payerId], references: [payers.id] }) }));
const schema = {
  payers,
  bills,
  cards,
  payerRelations: relations(payers, ({ many }) => ({ bills: many(bills) })),
  billRelations: belongsToPayer(bills),
  cardRelations: belongsToPayer(cards),
};
const db = drizzle(pool, { schema });

const addPayment = (connection, { id, paid }) =>
  connection
    .update(bills)
    .set({ paid: paid + 1 })
    .where(eq(bills.id, id));

export const jobs = {
  pay: (id) =>
    db.transaction(async (tx) => {
      const [bill] = await tx.select().from(bills).where(eq(bills.id, id));
      await addPayment(tx, bill);
    }),

  async collect(id) {
    const payer = await db.query.payers.findFirst({ where: eq(payers.id, id), with: { bills: true } });
    await addPayment(db, payer.bills[0]);
  },

  async redeem(id, send) {
    const card = await db.query.cards.findFirst({ where: eq(cards.id, id), with: { payer: true } });
    if (card.used) return;
    await send({ payee: card.payer.name });
    await db.update(cards).set({ used: true }).where(eq(cards.id, id));
  },

  invoice: (id, send) =>
    db.transaction(async (tx) => {
      const [{ number }] = await tx.select().from(series).where(eq(series.id, id));
      await send({ number });
      await tx
        .update(series)
        .set({ number: number + 1 })
        .where(eq(series.id, id));
    }),

  /** Unlike the other suites, this loads the unpaid rows instead of counting them. */
  async confirm(id) {
    const [{ orderId }] = await db.update(payments).set({ paid: true }).where(eq(payments.id, id)).returning();
    const isUnpaid = and(eq(payments.orderId, orderId), eq(payments.paid, false));
    const unpaid = await db.select().from(payments).where(isUnpaid);
    if (unpaid.length === 0) await db.insert(shipments).values({ orderId });
  },

  async book(payerId) {
    const [last] = await db
      .select()
      .from(entries)
      .where(eq(entries.payerId, payerId))
      .orderBy(desc(entries.id))
      .limit(1);
    await db.insert(entries).values({ payerId, balance: (last?.balance ?? 0) + 1 });
  },
};
