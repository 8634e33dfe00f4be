// The transfer of tests/tests/bank/orms.rs. It reads both balances without a lock, and writes them back.
import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { bigint, pgTable, text } from "drizzle-orm/pg-core";
import pg from "pg";
import { handler } from "./sprag/index.js";

const accounts = pgTable("account", { name: text().primaryKey(), cents: bigint({ mode: "number" }) });
const entries = pgTable("entry", { id: text(), account: text(), balance: bigint({ mode: "number" }) });
const db = drizzle(new pg.Pool());

async function transfer(tx, { id, from, to, cents }) {
  const [payer] = await tx.select().from(accounts).where(eq(accounts.name, from));
  const [payee] = await tx.select().from(accounts).where(eq(accounts.name, to));
  const balances = { [from]: payer.cents - cents, [to]: payee.cents + cents };
  // Writes are in the order of the key, as SQLAlchemy's are, so they cannot deadlock by themselves.
  for (const name of [from, to].sort()) {
    await tx.update(accounts).set({ cents: balances[name] }).where(eq(accounts.name, name));
  }
  await tx.insert(entries).values([from, to].map((account) => ({ id, account, balance: balances[account] })));
}

export const { describe, handle } = handler({
  DrizzleTransfer: (message) => db.transaction((tx) => transfer(tx, message.json())),
});
