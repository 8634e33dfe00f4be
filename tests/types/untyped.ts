// Programs without a declaration. This file also compiles with the types of release 0.4.0.

import { handler, publish, reply, setTimer } from "../../guests/javascript/sprag/index.js";
import type { Message, OutgoingMessage, WorkflowDefinition } from "../../guests/javascript/sprag/index.js";
import { TestHost } from "../../guests/javascript/sprag/testing/index.js";
import { workflow, type WorkflowFunction } from "../../guests/javascript/sprag/workflow.js";
import { Sprag } from "../../host/clients/typescript/index.js";
import { typeOf, type Order } from "./messages.js";

declare const name: string;
declare const outgoing: OutgoingMessage[];
declare const run: WorkflowFunction<"Approved">;

const separate: WorkflowDefinition = workflow<"Approved">({ receives: ["Approved"] }, run);
const wrap = <Signal extends string>(receives: Signal[], code: WorkflowFunction<Signal>) =>
  workflow({ receives }, code);
const functions: Parameters<typeof handler>[0] = { [name]: (message) => void message.text() };
handler(functions);

const orders = handler({
  Quote(message) {
    typeOf(message).is<Message>(true);
    typeOf(message.json()).is<any>(true);
    publish({ ...message, entity: "audit" });
    outgoing.forEach(publish);
    setTimer("expiry", 1, { eventType: name, body: "text" });
    reply({ eventType: "Quoted", json: message.json<Order>() });
  },
  PlaceOrder: workflow({ receives: ["Approved"] }, async (w, message) => {
    typeOf(await w.receive("Approved")).is<Message>(true);
    // @ts-expect-error: not in `receives`
    await w.receive("Rejected");
    return w.call("orders", { type: name, json: message.json() });
  }),
  Sweep: workflow(async (w) => w.restart()),
  Separate: separate,
  Wrapped: wrap(["Approved"], run),
});
await new TestHost(orders).deliver(name, { body: "text" });

const sprag = new Sprag({ url: "", token: "" });
typeOf(await sprag.call<Order>("orders", { type: name, body: "text" })).is<Order | undefined>(true);
