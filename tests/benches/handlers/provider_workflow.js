import { handler, reply } from "./sprag/index.js";
import { workflow, workflowProgress } from "./sprag/workflow.js";

/** @type {(url: string) => Promise<number>} */
async function post(url) {
  const response = await fetch(url, { method: "POST", body: "{}" });
  return (await response.json()).amount;
}

export const { describe, handle } = handler({
  // Restate and DBOS run the same code, in ../languages/provider-steps.mjs.
  Work: workflow(async (w, message) => {
    const { url, steps, parallel } = message.json();
    const amounts = [];
    for (let index = 0; index < steps; index += 1) {
      const amount = w.step(`post ${index}`, () => post(url));
      amounts.push(parallel ? amount : await amount);
    }
    return (parallel ? await Promise.all(amounts) : amounts).reduce((total, amount) => total + amount);
  }),
  Count: workflow({ receives: ["Added"] }, async (w, message) => {
    const { signals } = message.json();
    let total = 0;
    while (total < signals) {
      await w.receive("Added");
      total = await w.step("add", () => total + 1);
      w.setStatus(total);
    }
  }),
  Total: () => reply({ eventType: "Total", json: workflowProgress("Count")?.status ?? 0 }),
});
