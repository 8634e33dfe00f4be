import { Sprag } from "../../host/clients/typescript/index.js";
import { typeOf, type Messages, type Order } from "./messages.js";

declare const order: Order;
declare const eitherType: "Quote" | "Approved";
const client = new Sprag({ url: "", token: "" });
const sprag = client.typed<Messages>();

const quote = await sprag.call("orders", { type: "Quote", body: order, timeout: 1 });
typeOf(quote).is<{ total: number; validUntil: string } | undefined>(true);
typeOf(await sprag.call("orders", { type: "Sweep" })).is<undefined>(true);
typeOf(await sprag.query("orders", { type: "Status" })).is<string | undefined>(true);
for await (const status of sprag.watch("orders", { type: "Status", session: "o1" })) {
  typeOf(status).is<string | undefined>(true);
}
const start = await sprag.startWorkflow("orders", { type: "PlaceOrder", session: "o1", body: order });
typeOf(await sprag.awaitWorkflow(start)).is<{ state: "confirmed" | "expired" } | undefined>(true);
await sprag.signalWorkflow("orders", { type: "Approved", session: "o1", body: { by: "ann" } });
await sprag.sendBatch("orders", [{ type: "Quote", body: order }, { type: "Sweep" }]);
await sprag.callRaw("orders", { type: "Undeclared" });

// @ts-expect-error: an undeclared type
await sprag.send("orders", { type: "Qoute", body: order });
// @ts-expect-error: no body
await sprag.send("orders", { type: "Quote" });
// @ts-expect-error: no body is declared
await sprag.send("orders", { type: "Sweep", body: order });
// @ts-expect-error: the body fits only one of the types
await sprag.send("orders", { type: eitherType, body: order });
// @ts-expect-error: a field of the wrong type
await sprag.call("orders", { type: "Quote", body: { sku: "tea", quantity: "2" } });
// @ts-expect-error: an unknown field
await sprag.query("orders", { type: "Quote", body: { sku: "tea", quantity: 2, gift: true } });
// @ts-expect-error: the body of another type
await sprag.sendBatch("orders", [{ type: "Approved", body: order }]);
// @ts-expect-error: no session
await sprag.startWorkflow("orders", { type: "PlaceOrder", body: order });
// @ts-expect-error: a string is not sent as JSON
client.typed<{ Note: { body: string } }>();
// @ts-expect-error: the body is not under `body`
client.typed<{ Quote: Order }>();
