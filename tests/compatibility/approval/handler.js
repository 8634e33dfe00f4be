// The workflow of the recorded 0.5.0 project, after the upgrade steps.
// tests/tests/compatibility/projects.rs describes it.

import { handler } from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { workflow } from "./sprag/workflow.js";

export const { describe, handle } = handler({
  Order: workflow({ receives: ["Approved"] }, async (w, message) => {
    const step = (/** @type {string} */ name) => w.step(name, () => logStep(message.sessionId, name));
    const approval = async () => (await w.receive("Approved")).json();

    // A receive of an earlier round stays open, and takes the signal first.
    const approvals = [];
    await step("reserve");
    for (const milliseconds of message.json()) {
      approvals.push(approval());
      let approver;
      try {
        approver = await w.wait([...approvals, w.sleep(milliseconds)]);
      } catch (error) {
        await w.step("release", () => logStep(message.sessionId, "release"), { cancellable: false });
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
