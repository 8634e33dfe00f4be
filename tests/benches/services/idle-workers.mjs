// node idle-workers.mjs COUNT: connects fake workers that only renew their leases. SPRAG_URL and SPRAG_TOKEN configure
// it. It prints "connected" once each has had a welcome, and exits if a connection ends or a welcome is overdue.

import { once } from "node:events";

import WebSocket from "ws";

const HELLO_INTERVAL_MS = 2000;
// A library reconnects after this long without a welcome.
const WELCOME_TIMEOUT_MS = 5000;

/** @param {string} text */
function fail(text) {
  console.error(text);
  process.exit(1);
}

/** @param {string} worker */
async function connect(worker) {
  const headers = { authorization: `Bearer ${process.env.SPRAG_TOKEN}` };
  const socket = new WebSocket(`${process.env.SPRAG_URL}/api/services/h`, { headers, perMessageDeflate: false });
  socket.on("close", (code, reason) => fail(`the host closed the connection of ${worker}: ${code} ${reason}`));
  const overdue = setTimeout(() => fail(`${worker} got no welcome in time`), WELCOME_TIMEOUT_MS);
  socket.on("message", () => overdue.refresh());
  await once(socket, "open");
  const hello = { frame: "hello", protocol: 1, worker, connection: 1, types: ["Work"], concurrency: 1, jobs: [] };
  const text = JSON.stringify(hello);
  socket.send(text);
  await once(socket, "message");
  return () => socket.send(text);
}

const count = Number(process.argv[2]);
for (let index = 0; index < count; index++) {
  const renew = await connect(`idle-${index}`);
  // Separate processes do not renew at the same moment, so the phases are spread over the interval.
  const phase = (index * HELLO_INTERVAL_MS) / count;
  const delay = (phase + HELLO_INTERVAL_MS - (performance.now() % HELLO_INTERVAL_MS)) % HELLO_INTERVAL_MS;
  setTimeout(() => {
    renew();
    setInterval(renew, HELLO_INTERVAL_MS);
  }, delay);
}
console.log("connected");
