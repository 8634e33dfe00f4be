import * as config from "./sprag/config.js";
import * as http from "./sprag/http.js";
import { handler } from "./sprag/index.js";
import { workflow } from "./sprag/workflow.js";

export const { describe, handle } = handler({
  Work: workflow(async (w, message) => {
    const { steps, amount } = message.json();
    let total = 0;
    for (let index = 0; index < steps; index += 1) total = await w.step("add", () => total + amount);
    return total;
  }),
  Notify: workflow(async (w, message) => {
    const { steps } = message.json();
    for (let index = 0; index < steps; index += 1) {
      await w.step("notify", (key) => {
        const options = { headers: { "Idempotency-Key": key }, json: { index } };
        return http.post(config.get("url"), options).success().status;
      });
    }
    return steps;
  }),
});
