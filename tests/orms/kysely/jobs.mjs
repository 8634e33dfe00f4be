// The jobs of harness/concurrency.py. None of them takes a lock.

import { jsonArrayFrom } from "kysely/helpers/postgres";

import { db } from "./suite.mjs";

const load = (connection, table, id) =>
  connection.selectFrom(table).selectAll().where("id", "=", id).executeTakeFirstOrThrow();
const save = (connection, table, id, values) =>
  connection.updateTable(table).set(values).where("id", "=", id).execute();

export const jobs = {
  async pay(id) {
    const bill = await load(db, "bills", id);
    await save(db, "bills", id, { paid: bill.paid + 1 });
  },

  collect: (id) =>
    db.transaction().execute(async (tx) => {
      const { bills } = await tx
        .selectFrom("payers")
        .selectAll()
        .select((eb) =>
          jsonArrayFrom(eb.selectFrom("bills").selectAll().whereRef("payer_id", "=", "payers.id")).as("bills"),
        )
        .where("id", "=", id)
        .executeTakeFirstOrThrow();
      await save(tx, "bills", bills[0].id, { paid: bills[0].paid + 1 });
    }),

  redeem: (id, send) =>
    db.transaction().execute(async (tx) => {
      const card = await tx
        .selectFrom("cards")
        .innerJoin("payers", "payers.id", "cards.payer_id")
        .select(["used", "name"])
        .where("cards.id", "=", id)
        .executeTakeFirstOrThrow();
      if (card.used) return;
      await send({ payee: card.name });
      await save(tx, "cards", id, { used: true });
    }),

  async invoice(id, send) {
    const { number } = await load(db, "series", id);
    await send({ number });
    await save(db, "series", id, { number: number + 1 });
  },

  async confirm(id) {
    const payment = await load(db, "payments", id);
    await save(db, "payments", id, { paid: true });
    const { unpaid } = await db
      .selectFrom("payments")
      .select(({ fn }) => fn.countAll().as("unpaid"))
      .where("order_id", "=", payment.order_id)
      .where("paid", "=", false)
      .executeTakeFirstOrThrow();
    if (Number(unpaid) === 0) await db.insertInto("shipments").values({ order_id: payment.order_id }).execute();
  },

  async book(id) {
    const entries = db.selectFrom("entries").select("balance").where("payer_id", "=", id);
    const last = await entries.orderBy("id", "desc").limit(1).executeTakeFirst();
    const entry = { payer_id: id, balance: (last?.balance ?? 0) + 1 };
    await db.insertInto("entries").values(entry).execute();
  },
};
