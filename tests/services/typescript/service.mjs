// The test service that tests/services/README.md describes.

import { once } from "node:events";
import { existsSync } from "node:fs";
import { get } from "node:http";
import { createService, deadLetter, discard, failed, transient } from "@sprag/client/service";

const { CONCURRENCY, STOP_MS, UNHEALTHY_MS, ECHO_TYPES, DRIVER = "pg", DATABASE_URL, ISOLATION } = process.env;

function withIsolation(address) {
  if (ISOLATION === undefined || address.startsWith("sqlite:")) return address;
  const url = new URL(address);
  url.searchParams.set("options", `-c default_transaction_isolation=${ISOLATION}`);
  return url.href;
}

const driver = DATABASE_URL
  ? await (await import("./drivers.mjs")).openDriver(DRIVER, withIsolation(DATABASE_URL))
  : undefined;
await driver?.database.createTables();

function toContent(step) {
  return {
    type: step.type,
    json: step.json,
    body: step.base64 === undefined ? step.text : Buffer.from(step.base64, "base64"),
    correlationId: step.correlation_id,
    contentType: step.content_type,
    properties: step.properties,
  };
}

const ERRORS = {
  error: ({ text }) => new Error(text),
  failed: ({ kind, text, retry_after_ms }) => failed(kind, text, { retryAfter: retry_after_ms }),
  transient: ({ text, retry_after_ms }) => transient(text, { retryAfter: retry_after_ms }),
  "dead-letter": ({ kind, text }) => deadLetter(kind, text),
  discard: ({ text }) => discard(text),
};

const OPERATIONS = {
  publish(step, message) {
    const { entity, id, session, at_ms: at, reply_to: replyTo } = step;
    message.publish({ ...toContent(step), entity, id, session, at, replyTo });
  },
  reply: (step, message) => message.reply(toContent(step)),
  set_timer: (step, message) => message.setTimer(step.name, step.delay_ms, toContent(step)),
  cancel_timer: (step, message) => message.cancelTimer(step.name),
  handoff(step, message) {
    message.handoff(step.reason, { externalId: step.external_id, expectedBy: step.expected_by_ms });
  },
  throw(step) {
    throw ERRORS[step.as](step);
  },
  async get(step) {
    // fetch would give up after five minutes.
    const [response] = await once(get(step.url, { agent: false, headers: { worker: process.pid } }), "response");
    response.resume();
    if (response.statusCode >= 300) throw new Error(`GET returned ${response.statusCode}`);
  },
  async await_cancel(step, { signal }) {
    if (!signal.aborted) await once(signal, "abort");
    throw signal.reason;
  },
  block(step) {
    const cell = new Int32Array(new SharedArrayBuffer(4));
    while (!existsSync(step.path)) Atomics.wait(cell, 0, 0, 10);
  },
  exit: () => process.kill(process.pid, "SIGKILL"),
  // Ignoring the error is the behaviour under test.
  catch: (step, message, transaction) => perform(step.steps, message, transaction).catch(() => {}),
  once(step, message) {
    const job = (transaction) => perform(step.steps, message, transaction);
    if (!step.join && !driver.canOnlyJoin) return message.once(driver.database, job);
    return driver.transact((transaction) => message.once(driver.database.join(transaction), job));
  },
  sql: (step, message, transaction) => driver.execute(transaction, step.statement),
};

async function perform(steps, message, transaction) {
  for (const step of steps) await OPERATIONS[step.op](step, message, transaction);
}

function echo(message) {
  const json = {
    id: message.id,
    type: message.type,
    endpoint: message.endpoint,
    session: message.session ?? null,
    attempt: message.attempt,
    delivery_count: message.deliveryCount,
    correlation_id: message.correlationId ?? null,
    content_type: message.contentType ?? null,
    properties: message.properties,
    body_base64: Buffer.from(message.payload()).toString("base64"),
  };
  message.reply({ type: "Echoed", json });
}

const service = createService({
  databases: driver ? [driver.database] : [],
  handlers: {
    Echo: echo,
    Forward: (message) => message.publish({ entity: "out", type: "Forwarded", json: message.json() }),
    Script: (message) => perform(message.json().steps, message),
    ...Object.fromEntries(ECHO_TYPES ? ECHO_TYPES.split(",").map((type) => [type, echo]) : []),
  },
});

const toNumber = (text) => (text === undefined ? undefined : Number(text));
const running = service.run({
  handler: "billing",
  concurrency: toNumber(CONCURRENCY),
  stopTimeout: toNumber(STOP_MS),
  unhealthyAfter: toNumber(UNHEALTHY_MS),
});
console.log("ready");

let printedHealth;
setInterval(() => {
  const health = service.health().healthy ? "healthy" : "unhealthy";
  if (health !== printedHealth) console.log(health);
  printedHealth = health;
}, 20);

await running;
console.log("stopped");
if (process.env.LINGER === undefined) process.exit(0);
