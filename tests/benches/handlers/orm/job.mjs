// The job of the `orm` benchmark, which Sprag and DBOS both run in a Drizzle transaction.

import { eq } from "drizzle-orm";
import { integer, pgTable, text } from "drizzle-orm/pg-core";

const accounts = pgTable("accounts", { id: text().primaryKey(), balance: integer().notNull() });

/** @type {(tx: any, job: { account: string, amount: number }) => Promise<void>} */
export async function deposit(tx, { account, amount }) {
  const [{ balance }] = await tx.select().from(accounts).where(eq(accounts.id, account));
  await tx
    .update(accounts)
    .set({ balance: balance + amount })
    .where(eq(accounts.id, account));
}
