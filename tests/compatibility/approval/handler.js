// The recorded project's workflow in JavaScript. ../journals.py describes it.

import { handler } from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { workflow } from "./sprag/workflow.js";

export const { describe, handle } = handler({
  Order: workflow({ receives: ["Approved"] }, async (w, message) => {
    const step = (/** @type {string} */ name) => w.step(name, () => logStep(message.sessionId, name));
    const approval = async () => (await w.receive("Approved")).json();

    await step("reserve");
    for (const milliseconds of message.json()) {
      let approver;
      try {
        approver = await Promise.race([approval(), w.sleep(milliseconds)]);
      } catch (error) {
        await step("release");
        throw error;
      }
      if (approver) {
        await step("ship");
        return approver;
      }
      await step("remind");
    }
    return null;
  }),
});

/** @type {(session: string, name: string) => void} */
function logStep(session, name) {
  state.setJson(session, [...(state.getJson(session) ?? []), name]);
}
