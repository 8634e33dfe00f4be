// A workflow with one request in each step. host/runtime/tests/it/workflow_tasks.rs counts its changes to memory.

import { handler } from "./sprag/index.js";
import { workflow } from "./sprag/workflow.js";

/** @param {string} url */
const post = async (url) => (await fetch(url, { method: "POST", body: "{}" })).json();

export const { describe, handle } = handler({
  Requests: workflow({}, async (w, message) => {
    const { url, steps } = message.json();
    const names = Array.from({ length: steps }, (_, n) => `s${n}`);
    for (const name of names) await w.step(name, () => post(url));
    return { steps };
  }),
});
