// The workflows of changes.rs. Each one waits for `Next` after its first step, and returns its steps' results.

import { workflow } from "./sprag/workflow.js";

const options = { receives: ["Next"] };

class Payments {
  charge() {
    return "charged";
  }
}

async function record(w, results, step) {
  if (results.push(await step) === 1) await w.receive("Next");
}

async function ship(w, regions, describe = () => ({})) {
  const results = [];
  for (const region of regions) {
    const step = w.step("ship", () => region, describe(region));
    await record(w, results, step);
  }
  return results;
}

const readRegions = () => process.env.REGIONS.split(",");

export const loops = {
  Members: workflow(options, (w) => ship(w, readRegions())),
  Declared: workflow(options, (w) => ship(w, readRegions(), (region) => ({ args: [region] }))),
  Copied: workflow(options, async (w) => ship(w, await w.step("settings", readRegions))),
  Client: workflow(options, async (w) => {
    const payments = new Payments();
    const results = [];
    const step = w.step("charge", () => payments.charge());
    await record(w, results, step);
    return results;
  }),
};
