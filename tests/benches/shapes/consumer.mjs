// node consumer.mjs BACKLOG SESSIONS: the baseline, a plain SDK consumer of the queue `q` with an inbox table.
// It prints its rate when the backlog is done, and keeps running.

import { ServiceBusClient } from "@azure/service-bus";
import pg from "pg";

const CONCURRENCY = 64;
const [backlog, sessions] = process.argv.slice(2).map(Number);
const bus = new ServiceBusClient(process.env.BUS);
const pool = new pg.Pool({ connectionString: process.env.DATABASE, max: 16 });
let completed = 0;
let firstCompletion = 0;

/** @typedef {import("@azure/service-bus").ServiceBusReceivedMessage} Message */
/** @type {(receiver: import("@azure/service-bus").ServiceBusReceiver, message: Message) => Promise<void>} */
async function handle(receiver, message) {
  await pool.query("INSERT INTO inbox (id) VALUES ($1) ON CONFLICT DO NOTHING", [message.messageId]);
  await receiver.completeMessage(message);
  completed += 1;
  if (completed === 1) firstCompletion = performance.now();
  if (completed === backlog) console.log(`rate ${(1000 * (backlog - 1)) / (performance.now() - firstCompletion)}`);
}

/** @type {() => Promise<void>} */
async function consumeSessions() {
  while (true) {
    const receiver = await bus.acceptNextSession("q");
    while (true) {
      const [message] = await receiver.receiveMessages(1, { maxWaitTimeInMs: 30 });
      if (!message) break;
      await handle(receiver, message);
    }
    await receiver.close();
  }
}

await pool.query("CREATE TABLE inbox (id text PRIMARY KEY, at timestamptz DEFAULT now())");
if (sessions > 0) {
  await Promise.all(Array.from({ length: Math.min(CONCURRENCY, sessions) }, consumeSessions));
} else {
  const receiver = bus.createReceiver("q");
  receiver.subscribe(
    { processMessage: (message) => handle(receiver, message), processError: async ({ error }) => console.error(error) },
    { maxConcurrentCalls: CONCURRENCY, autoCompleteMessages: false },
  );
}
