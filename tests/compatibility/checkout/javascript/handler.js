// The recorded workflow in JavaScript. ../../workflows.py describes it.

import * as config from "./sprag/config.js";
import { failed, handler, transient } from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { workflow } from "./sprag/workflow.js";

/** @import { WorkflowContext } from "./sprag/workflow.js" */

const HOUR = 3_600_000;

export const { describe, handle } = handler({
  Checkout: workflow({ receives: ["Approved"] }, async (w, message) => {
    const results = [];
    for (const operation of message.json()) results.push(await perform(w, message.sessionId, operation));
    return results;
  }),
  Block() {
    throw failed("blocked", "this message blocks its session");
  },
});

/** @type {(w: WorkflowContext, session: string, operation: string) => Promise<unknown>} */
async function perform(w, session, operation) {
  const step = (/** @type {string} */ name) => w.step(name, (key) => request(session, name, key));
  if (operation.startsWith("call ")) {
    return w.call("checkout", { type: "Checkout", session: `${session}-child`, json: operation.split(" ").slice(1) });
  }
  switch (operation) {
    case "sleep":
      return w.sleep(HOUR);
    case "receive":
      return (await w.receive("Approved")).json();
    case "timeout":
      return (await w.receive("Approved", { timeout: HOUR }))?.json();
    case "call":
      return w.call("checkout", { type: "Checkout", session: "child", json: ["reserve", "receive", "ship"] });
    case "join":
      return Promise.all([step("charge"), step("reserve")]);
    case "count":
      return w.step("count", () => countCommit(session));
    case "pay":
      return w.step("pay", (key) => request(session, "pay", key), { args: [session] });
    case "scope":
      return w.scope((w) => perform(w, session, "receive"));
    case "refundable":
      try {
        return await perform(w, session, "receive");
      } catch (error) {
        await w.step("refund", (key) => request(session, "refund", key), { cancellable: false });
        throw error;
      }
    case "draw": {
      const drawn = `${Math.random()} ${Date.now()}`;
      return drawn === (await w.step("draw", () => drawn));
    }
    default:
      return step(operation);
  }
}

/** @type {(session: string) => number} */
function countCommit(session) {
  const count = (state.getJson(session) ?? 0) + 1;
  state.setJson(session, count);
  return count;
}

/** @type {(session: string, name: string, key: string) => Promise<string>} */
async function request(session, name, key) {
  countCommit(session);
  const url = `${config.get("provider")}/${session}/${name}`;
  const response = await fetch(url, { method: "POST", headers: { "Idempotency-Key": key } });
  if (response.status === 402) throw failed("declined", "the card was declined");
  if (response.status !== 200) throw transient("the provider is unavailable");
  return response.text();
}
