// Sends and receives with npm @azure/service-bus while faults happen (see faults.py): nothing that was accepted is lost, nothing that was
// completed comes again, and each session comes in the order in which it was sent.

import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { PATIENCE, connection, sleep } from "./scenario.mjs";

const require = createRequire(import.meta.url);
const { ServiceBusClient } = require("@azure/service-bus");

const QUEUES = ["soak", "soak-sessions"];
// A round ends when each queue has accepted and completed this many messages. Senders pause at the quota, except in a timed run.
const ROUND = 50;
const QUOTA = Number(process.env.SPRAG_SECONDS) ? Infinity : 4 * ROUND;
const newRound = () => Object.fromEntries(QUEUES.map((queue) => [queue, { sent: 0, completed: 0 }]));
let round = newRound();
const accepted = new Set();
// What was handed to us may be completed although we never heard of it, so only what was never handed to us is lost.
const handed = new Set();
const completed = new Set();
const again = [];
// Ids of each session's messages as they came first.
const order = new Map();
let faults = 0;
let lastError;
let isSending = true;

// Faults surface as events of connections that nobody listens to any more.
process.on("uncaughtException", () => void (faults += 1));
process.on("unhandledRejection", () => void (faults += 1));

// A message whose send has failed may be there or not; sent again, it could be there twice.
const client = () => new ServiceBusClient(connection, { retryOptions: { maxRetries: 0, timeoutInMs: 5_000 } });

// A call of the SDK whose connection was cut may never end; a user would give it up and take another client, and so do we. What the broker owes us
// must come to that one.
let hung = 0;
const LONGEST = 5_000;

async function bounded(call) {
  let timer;
  const late = new Promise((_, reject) => {
    timer = setTimeout(() => {
      hung += 1;
      reject(new Error("it did not end"));
    }, LONGEST);
  });
  try {
    return await Promise.race([call, late]);
  } finally {
    clearTimeout(timer);
  }
}

async function withClient(goes, action) {
  while (goes()) {
    const own = client();
    try {
      while (goes()) await action(own);
    } catch (error) {
      lastError = error;
      faults += 1;
      await sleep(100);
    } finally {
      await Promise.race([own.close().catch(() => {}), sleep(1_000)]);
    }
  }
}

async function send(queue, sessions) {
  let number = 0;
  await withClient(
    () => isSending,
    async (own) => {
      const sender = own.createSender(queue);
      while (isSending) {
        if (round[queue].sent >= QUOTA) {
          await sleep(20);
          continue;
        }
        const ids = Array.from({ length: 1 + (number % 5) }, (_, n) => `${queue}-${number + n}`);
        number += ids.length;
        const messages = ids.map((messageId) => ({
          body: "x".repeat(500),
          messageId,
          ...(sessions ? { sessionId: `s${number % 5}` } : {}),
        }));
        await bounded(sender.sendMessages(messages));
        for (const id of ids) accepted.add(id);
        round[queue].sent += ids.length;
      }
    },
  );
}

async function take(receiver) {
  const got = await receiver.receiveMessages(20, { maxWaitTimeInMs: 1_000 });
  for (const message of got) {
    if (message.sessionId && !handed.has(message.messageId)) {
      if (!order.has(message.sessionId)) order.set(message.sessionId, []);
      order.get(message.sessionId).push(message.messageId);
    }
    handed.add(message.messageId);
    await receiver.completeMessage(message);
    // Checked after completing: a delivery can wait in a buffer while another receiver takes over its session.
    if (completed.has(message.messageId)) again.push(message.messageId);
    completed.add(message.messageId);
    round[receiver.entityPath].completed += 1;
  }
  return got.length;
}

async function receive(queue) {
  await withClient(
    () => true,
    async (own) => {
      const receiver = own.createReceiver(queue, { maxAutoLockRenewalDurationInMs: 0 });
      for (;;) await bounded(take(receiver));
    },
  );
}

async function receiveSessions(queue) {
  await withClient(
    () => true,
    async (own) => {
      const session = await bounded(own.acceptNextSession(queue));
      try {
        while ((await bounded(take(session))) > 0);
      } finally {
        await Promise.race([session.close(), sleep(1_000)]);
      }
    },
  );
}

let senders = QUEUES.length;
for (const queue of QUEUES) void send(queue, queue === "soak-sessions").then(() => (senders -= 1));
void receive("soak");
void receiveSessions("soak-sessions");
void receiveSessions("soak-sessions");

const lost = () => [...accepted].filter((id) => !handed.has(id));

// A backlog can take long to drain, so the wait fails only when nothing new arrives.
async function wait(what, condition) {
  let [received, progressAt] = [handed.size, Date.now()];
  while (!(await condition())) {
    if (handed.size > received) [received, progressAt] = [handed.size, Date.now()];
    if (Date.now() - progressAt > PATIENCE) {
      console.log(`FAIL JavaScript under faults: waited in vain until ${what}; missing ${lost().slice(0, 5)}, last error ${lastError}`);
      process.exit(1);
    }
    await sleep(20);
  }
}

function runRound() {
  round = newRound();
  return wait("a round is complete", () => Object.values(round).every(({ sent, completed }) => Math.min(sent, completed) >= ROUND));
}

const faultsDone = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
do {
  await runRound();
  console.log("ready");
} while (!(await faultsDone.next()).done);
// In each session, these messages follow any that the last fault brought back.
await runRound();
isSending = false;
await wait("the senders have stopped", () => senders === 0);
await wait("all accepted messages have arrived", () => lost().length === 0);
const peeking = new ServiceBusClient(connection).createReceiver("soak");
await wait("the queue is empty", async () => (await peeking.peekMessages(250, { fromSequenceNumber: require("long").ONE })).length === 0);
// A send that failed may have arrived at any time.
const numbers = (ids) => ids.filter((id) => accepted.has(id)).map((id) => Number(id.split("-").at(-1)));
const isMixed = (ids) => numbers(ids).some((number, at, all) => at > 0 && number < all[at - 1]);
const mixed = [...order.keys()].filter((session) => isMixed(order.get(session)));
const good = again.length === 0 && mixed.length === 0 && order.size > 3;
console.log(
  `${good ? "ok  " : "FAIL"} JavaScript under faults: ${accepted.size} accepted, ${completed.size} completed, ${faults} errors (${hung} calls hung),`,
  `again ${again.slice(0, 5)}, out of order: sessions ${mixed} of ${order.size}`,
);
process.exit(good ? 0 : 1);
