// node service.mjs SERVICE_PORT COUNTER_PORT: the handler on Restate. The second port reports its number of runs.

import { createServer } from "node:http";
import { createServer as createHttp2Server } from "node:http2";

// @ts-expect-error: the benchmark installs this package.
import { createEndpointHandler, object } from "@restatedev/restate-sdk";

const [servicePort, counterPort] = process.argv.slice(2).map(Number);
let completed = 0;

/** @typedef {{ get(key: string): Promise<unknown>, set(key: string, value: string): void }} Context */
/** @type {(context: Context) => Promise<string>} */
async function update(context) {
  await context.get("key");
  context.set("key", "v");
  completed += 1;
  return "ok";
}

const services = [object({ name: "bench", handlers: { update } })];
createHttp2Server(createEndpointHandler({ services })).listen(servicePort, "127.0.0.1");
createServer((_, response) => response.end(`${completed}`)).listen(counterPort, "127.0.0.1");
