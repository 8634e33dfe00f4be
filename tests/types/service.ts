import {
  createService,
  deliver,
  discard,
  postgresql,
  type Handlers,
  type PgPool,
} from "../../host/clients/typescript/service/index.js";
import { typeOf, type Messages, type Order } from "./messages.js";

declare const order: Order;
declare const pool: PgPool<{ query(text: string): Promise<void> }>;
const database = postgresql.pg(pool);

const handlers: Handlers<Messages> = {
  async Quote(message) {
    typeOf(message.type).is<"Quote">(true);
    typeOf(message.json()).is<{ sku: string; quantity: number }>(true);
    typeOf(message.signal).is<AbortSignal>(true);
    message.reply({ type: "Quoted", json: { total: 9, validUntil: new Date() } });
    message.publish({ entity: "orders", type: "Approved", json: { by: "ann" }, at: new Date() });
    message.setTimer("sweep", 1000, { type: "Sweep" });
    typeOf(await message.once(database, (client) => client.query("SELECT 1"))).is<void>(true);
    await message.once(database.join(await pool.connect()), (client) => client.query("SELECT 1"));

    // @ts-expect-error: the reply of another type
    message.reply({ type: "Quoted", json: { state: "confirmed" } });
    // @ts-expect-error: an undeclared type
    message.publish({ entity: "orders", type: "Aproved", json: { by: "ann" } });
    // @ts-expect-error: no body
    message.publish({ entity: "orders", type: "Approved" });
    // @ts-expect-error: the body of another type
    message.setTimer("approval", 1000, { type: "Approved", json: order });
    // @ts-expect-error: a pool instead of its adapter
    await message.once(pool, () => {});
    // @ts-expect-error: a pool instead of a transaction
    database.join(pool);
    // @ts-expect-error: the job gets the driver's type
    await message.once(database, (client) => client.execute("SELECT 1"));
  },
  Audit: (message) => typeOf(message.json().at).is<string>(true),
  "*": (message) => discard(message.type),
};

const service = createService<Messages>({ handlers, databases: [database] });
typeOf(await service.run({ handler: "orders", concurrency: 10, token: process.env.TOKEN })).is<void>(true);
typeOf(service.health().healthy).is<boolean>(true);
process.on("SIGHUP", service.stop);
await deliver<Messages>(handlers, { type: "Quote", json: order, session: "o1" });

// @ts-expect-error: the body of another type
await deliver<Messages>(handlers, { type: "Approved", json: order });
// @ts-expect-error: no handler's name
await service.run({ concurrency: 10 });
// @ts-expect-error: a pool instead of its adapter
createService({ handlers: {}, databases: [pool] });
// @ts-expect-error: an undeclared type
createService<Messages>({ handlers: { Qoute() {} } });

// Without a declaration, any type and body are accepted.
createService({
  handlers: { Any: (message) => message.publish({ entity: "out", type: "Other", json: message.json<Order>().sku }) },
});
await deliver({ Any: (message) => message.reply({ type: "Text", body: message.text() }) }, { type: "Any", body: "a" });
