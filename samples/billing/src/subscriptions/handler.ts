// A subscription begins when the billing application has issued its invoice and recorded the payment.

import * as config from "./sprag/config.js";
import { handler, publish, type Message } from "./sprag/index.js";
import { workflow, type WorkflowContext } from "./sprag/workflow.js";

const DAY = 86_400_000;

export const { describe, handle } = handler({
  Subscribe: workflow({ receives: ["InvoicePaid"] }, subscribe),
});

async function subscribe(w: WorkflowContext<"InvoicePaid">, message: Message) {
  const { customer, cents } = message.json<{ customer: string; cents: number }>();
  const { invoice } = await w.call<{ invoice: number }>("billing", {
    type: "CreateInvoice",
    session: customer,
    json: { customer, cents },
    undo: (_key, json) => publish({ entity: "billing", eventType: "VoidInvoice", sessionId: customer, json }),
  });
  const timeout = Number(config.get("days_to_pay")) * DAY;
  const payment = await w.receive("InvoicePaid", { key: { invoice }, timeout });
  return { invoice, subscription: payment ? "active" : "unpaid" };
}
