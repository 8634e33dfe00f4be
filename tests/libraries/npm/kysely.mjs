import { DummyDriver, Kysely, PostgresAdapter, PostgresIntrospector, PostgresQueryCompiler, sql } from "kysely";

export async function run() {
  const executed = [];
  const db = new Kysely({
    dialect: {
      createAdapter: () => new PostgresAdapter(),
      createDriver: () => new DummyDriver(),
      createIntrospector: (db) => new PostgresIntrospector(db),
      createQueryCompiler: () => new PostgresQueryCompiler(),
    },
    log: ({ query }) => executed.push([query.sql, query.parameters]),
  });
  await db
    .selectFrom("orders")
    .select(sql`sum(total)`.as("sum"))
    .where("id", "in", [1, 2])
    .execute();
  await db
    .insertInto("orders")
    .values({ id: 1 })
    .onConflict((it) => it.column("id").doNothing())
    .execute();
  return executed;
}
