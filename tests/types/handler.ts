import { discard, handler, publish, schedule, setTimer } from "../../guests/javascript/sprag/index.js";
import type { Message, WorkflowDefinition } from "../../guests/javascript/sprag/index.js";
import { TestHost } from "../../guests/javascript/sprag/testing/index.js";
import { CANCEL_WORKFLOW, workflow, type WorkflowContext } from "../../guests/javascript/sprag/workflow.js";
import { typeOf, type Json, type Messages, type Order } from "./messages.js";

declare const order: Order;
declare function untypedHelper(w: WorkflowContext<"Approved">, message: Message): void;

const orders = handler<Messages>({
  Quote(message) {
    typeOf(message.json()).is<Order>(true);
    message.reply({ eventType: "Quoted", json: { total: 9, validUntil: new Date() } });
    // @ts-expect-error: the reply of another type
    message.reply({ eventType: "Quoted", json: { state: "confirmed" } });
    // @ts-expect-error: no JSON
    message.reply({ eventType: "Quoted" });
  },
  async Audit(message) {
    typeOf(message.json()).is<{ at: string; tags: string[]; data: Json; note?: string }>(true);
    // @ts-expect-error: no reply is declared
    message.reply({ eventType: "Audited", json: 1 });
    return discard("old");
  },
  PlaceOrder: workflow({ receives: ["Approved", "Rejected"] }, async (w, message) => {
    untypedHelper(w, message);
    typeOf(message.json()).is<Order>(true);
    typeOf((await w.receive("Approved")).json()).is<{ by: string }>(true);
    const signal = await w.receive(["Approved", "Rejected"], { timeout: 1 });
    if (!signal) return w.restart(order);
    if (signal.eventType === "Rejected") return discard(signal.json().reason);
    typeOf(await w.call("orders", { type: "Quote", json: order })).is<{ total: number; validUntil: string }>(true);
    typeOf(await w.call<number>("legacy", { type: "Count" })).is<number>(true);
    const approval = w.scope(async (w) => (await w.receive("Approved", { cancellable: false })).json(), { timeout: 1 });
    typeOf(await approval).is<{ by: string }>(true);
    typeOf(await w.wait([approval, w.step("count", () => 1)])).is<{ by: string } | number>(true);
    typeOf(await w.wait([approval], { timeout: 1 })).is<{ by: string } | undefined>(true);
    // @ts-expect-error: a scope has the same `receives`
    await w.scope((w) => w.receive("Audit"));
    // @ts-expect-error: not in `receives`
    await w.receive("Audit");
    // @ts-expect-error: the body of another type
    await w.call("orders", { type: "Quote", json: { by: "ann" } });
    // @ts-expect-error: an undeclared type, also where the reply's type could be inferred
    const count: number = await w.call("orders", { type: "Count" });
    // @ts-expect-error: no body
    w.restart();
    return { state: "confirmed" };
  }),
  Sweep: workflow(async (w) => {
    await w.sleep(1);
  }),
  "*": (message) => typeOf(message).is<Message>(true),
});

// @ts-expect-error: an undeclared type
handler<Messages>({ Qoute() {} });
// @ts-expect-error: the wrong result
handler<Messages>({ PlaceOrder: workflow(async () => ({ state: "lost" })) });
// @ts-expect-error: no result
handler<Messages>({ PlaceOrder: workflow({ receives: ["Approved"] }, async (w) => w.sleep(1)) });
// @ts-expect-error: an undeclared signal
handler<Messages>({ Sweep: workflow({ receives: ["Aproved"] }, async (w) => w.sleep(1)) });

const separate: WorkflowDefinition<Messages, "PlaceOrder"> = workflow(async (w, message) => {
  typeOf(message.json()).is<Order>(true);
  return { state: "expired" };
});
const untyped = workflow(async (w) => w.sleep(1));
handler<Messages>({ PlaceOrder: separate, Sweep: untyped });
// @ts-expect-error: the workflow of another type
handler<Messages>({ Quote: separate });

const send = publish<Messages>;
send({ entity: "orders", eventType: "Quote", json: order, sessionId: "o1" });
schedule<Messages>({ entity: "orders", eventType: "Sweep" }, new Date());
setTimer<Messages>("expiry", 1, { eventType: "Rejected", json: { reason: "late" } });
// @ts-expect-error: the body of another type
send({ entity: "orders", eventType: "Approved", json: order });
// @ts-expect-error: no body
schedule<Messages>({ entity: "orders", eventType: "Quote" }, 0);
// @ts-expect-error: an undeclared type
setTimer<Messages>("expiry", 1, { eventType: "Expired" });

const host = new TestHost<Messages>(orders);
await host.deliver("Quote", { json: order, replyTo: "replies" });
await host.deliver("Sweep");
await host.deliver(CANCEL_WORKFLOW, { sessionId: "o1" });
// @ts-expect-error: no body
await host.deliver("Quote");
// @ts-expect-error: the body of another type
await host.deliver("Approved", { json: order });
