// The thread that holds a worker's socket and lease, so that a job that blocks the event loop loses neither.

import { parentPort, workerData } from "node:worker_threads";
import { Lease } from "./lease.js";

/** @import { MessagePort } from "node:worker_threads" */

const port = /** @type {MessagePort} */ (parentPort);
const lease = new Lease(
  workerData,
  (message) => port.postMessage(message),
  // In a thread, this ends only the thread.
  () => process.exit(),
);
port.on("message", (message) => lease.receive(message));
