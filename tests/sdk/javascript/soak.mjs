// Sends and receives with npm @azure/service-bus while faults happen (see faults.py): nothing that was accepted is lost, nothing that was
// completed comes again, and each session comes in the order in which it was sent.

import { createRequire } from "node:module";
import { connection, sleep } from "./scenario.mjs";

const require = createRequire(import.meta.url);
const { ServiceBusClient } = require("@azure/service-bus");

const until = Date.now() + Number(process.env.SPRAG_SECONDS) * 1_000;
const accepted = new Set();
// What was handed to us may be completed although we never heard of it, so only what was never handed to us is lost.
const handed = new Set();
const completed = new Set();
const again = [];
// Ids of each session's messages as they came first.
const order = new Map();
let faults = 0;
let stop = false;

// Faults surface as events of connections that nobody listens to any more.
process.on("uncaughtException", () => void (faults += 1));
process.on("unhandledRejection", () => void (faults += 1));

// A message whose send has failed may be there or not; sent again, it could be there twice.
const client = () => new ServiceBusClient(connection, { retryOptions: { maxRetries: 0, timeoutInMs: 5_000 } });

// A call of the SDK whose connection was cut may never end; a user would give it up and take another client, and so do we. What the broker owes us
// must come to that one.
let hung = 0;
const LONGEST = 30_000;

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
    } catch {
      faults += 1;
      await sleep(100);
    } finally {
      await Promise.race([own.close().catch(() => {}), sleep(1_000)]);
    }
  }
}

async function send(queue, sessions) {
  let number = 0;
  let sent = 0;
  // A call that hangs can use up the time, so each sender also has a minimum.
  const isSending = () => Date.now() < until || sent < 100;
  await withClient(
    isSending,
    async (own) => {
      const sender = own.createSender(queue);
      while (isSending()) {
        const ids = Array.from({ length: 1 + (number % 5) }, (_, n) => `${queue}-${number + n}`);
        number += ids.length;
        const messages = ids.map((messageId) => ({
          body: "x".repeat(500),
          messageId,
          ...(sessions ? { sessionId: `s${number % 5}` } : {}),
        }));
        await bounded(sender.sendMessages(messages));
        for (const id of ids) accepted.add(id);
        sent += ids.length;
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
    if (completed.has(message.messageId)) again.push(message.messageId);
    await receiver.completeMessage(message);
    completed.add(message.messageId);
  }
  return got.length;
}

async function receive(queue) {
  await withClient(
    () => !stop,
    async (own) => {
      const receiver = own.createReceiver(queue, { maxAutoLockRenewalDurationInMs: 0 });
      while (!stop) await bounded(take(receiver));
    },
  );
}

async function receiveSessions(queue) {
  await withClient(
    () => !stop,
    async (own) => {
      const session = await bounded(own.acceptNextSession(queue));
      try {
        while (!stop && (await bounded(take(session))) > 0);
      } finally {
        await Promise.race([session.close(), sleep(1_000)]);
      }
    },
  );
}

void send("soak", false);
void send("soak-sessions", true);
void receive("soak");
void receiveSessions("soak-sessions");
void receiveSessions("soak-sessions");

const lost = () => [...accepted].filter((id) => !handed.has(id));
const hasEnough = () => order.size > 3 && accepted.size > 100;
// A backlog can take long to drain, so a message counts as lost only when nothing new arrives.
let [progressAt, received] = [until, 0];
while (Date.now() < progressAt + 120_000) {
  await sleep(500);
  if (handed.size > received) [progressAt, received] = [Math.max(until, Date.now()), handed.size];
  if (Date.now() > until + 6_000 && lost().length === 0 && hasEnough()) break;
}
stop = true;
// A send that failed may have arrived at any time.
const numbers = (ids) => ids.filter((id) => accepted.has(id)).map((id) => Number(id.split("-").at(-1)));
const isMixed = (ids) => numbers(ids).some((number, at, all) => at > 0 && number < all[at - 1]);
const mixed = [...order.keys()].filter((session) => isMixed(order.get(session)));
const good = lost().length === 0 && again.length === 0 && mixed.length === 0 && hasEnough();
console.log(
  `${good ? "ok  " : "FAIL"} JavaScript under faults: ${accepted.size} accepted, ${completed.size} completed, ${faults} errors (${hung} calls hung),`,
  `lost ${lost().slice(0, 5)} (${lost().length}), again ${again.slice(0, 5)}, out of order: sessions ${mixed} of ${order.size}`,
);
process.exit(good ? 0 : 1);
