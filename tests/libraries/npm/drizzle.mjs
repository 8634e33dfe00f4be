import { eq } from "drizzle-orm";
import { integer, numeric, pgTable, timestamp } from "drizzle-orm/pg-core";
import { drizzle } from "drizzle-orm/pg-proxy";

const orders = pgTable("orders", { id: integer().primaryKey(), total: numeric(), placed: timestamp() });

export async function run() {
  const executed = [];
  const db = drizzle(async (statement, parameters) => {
    executed.push([statement, parameters]);
    return { rows: [[7, "30.30", "2030-07-01 02:00:00"]] };
  });
  await db.insert(orders).values({ id: 7, total: "30.30", placed: new Date(0) });
  return [await db.select().from(orders).where(eq(orders.id, 7)), executed];
}
