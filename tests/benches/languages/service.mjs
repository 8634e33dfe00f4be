// node service.mjs SERVICE_PORT COUNTER_PORT: the handlers on Restate. The second port counts the runs of `update`.

import { createServer } from "node:http";
import { createServer as createHttp2Server } from "node:http2";

// @ts-expect-error: the benchmark installs this package.
import { RestatePromise, createEndpointHandler, object, workflow } from "@restatedev/restate-sdk";

import { runProviderSteps } from "./provider-steps.mjs";

const [servicePort, counterPort] = process.argv.slice(2).map(Number);
let completed = 0;

/** @typedef {{ amount: number, steps: number }} Job */
/** @typedef {{ get(key: string): Promise<number | null>, set(key: string, value: number): void }} ObjectContext */
/** @typedef {{ run(name: string, action: () => number | Promise<number>): Promise<number> }} WorkflowContext */

/** @type {(context: ObjectContext, job: Job) => Promise<number>} */
async function update(context, job) {
  const count = ((await context.get("count")) ?? 0) + job.amount;
  context.set("count", count);
  completed += 1;
  return count;
}

/** @type {(context: WorkflowContext, job: Job) => Promise<number>} */
async function run(context, job) {
  let total = 0;
  for (let index = 0; index < job.steps; index += 1) total = await context.run("add", () => total + job.amount);
  return total;
}

/** @type {(context: WorkflowContext, job: import("./provider-steps.mjs").ProviderJob) => Promise<number>} */
function requests(context, job) {
  return runProviderSteps(
    job,
    (name, code) => context.run(name, code),
    (steps) => RestatePromise.all(steps),
  );
}

const services = [
  object({ name: "counter", handlers: { update } }),
  workflow({ name: "steps", handlers: { run } }),
  workflow({ name: "requests", handlers: { run: requests } }),
];
createHttp2Server(createEndpointHandler({ services })).listen(servicePort, "127.0.0.1");
createServer((_, response) => response.end(`${completed}`)).listen(counterPort, "127.0.0.1");
