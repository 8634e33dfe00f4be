// The storefront's backend. The application token stays here; the browser never talks to Sprag.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";

// Outside this repository, install the package and import from "@sprag/client".
import { CallFailed, Sprag } from "../../../host/clients/typescript/index.js";
import { RequestError, readCancellation, readDecision, readOrder } from "./requests.mjs";

/** @import { IncomingMessage, ServerResponse } from "node:http" */

/**
 * @typedef {object} Progress The reply to `OrderStatus`.
 * @property {"running" | "completed" | "cancelled" | "failed"} phase
 * @property {{ stage: string, missing?: string[] }} [status]
 * @property {{ kind: string }} [error]
 * @property {{ tracking?: string[], kind?: string, reason?: string }} [output]
 *
 * @typedef {ReturnType<typeof toView>} OrderView
 */

const { SPRAG_URL: url = "http://127.0.0.1:8080", ORDERS_TOKEN: token, PORT: port = "3000" } = process.env;
if (!token) throw new Error("set ORDERS_TOKEN to the output of `sprag token create web --role app --entity orders`");
const sprag = new Sprag({ url, token });

const FILES = new Map([
  ["/", ["index.html", "text/html; charset=utf-8"]],
  ["/page.mjs", ["page.mjs", "text/javascript"]],
  ["/style.css", ["style.css", "text/css"]],
]);
// An order's id is a UUID, and is also its session. A real shop would check that the order is the user's.
const ORDER_PATH = /^\/orders\/([0-9a-f-]{36})\/(\w+)$/;

/** @type {Map<string, (id: string, request: IncomingMessage) => Promise<unknown>>} */
const ACTIONS = new Map(Object.entries({ place, decide, cancel }));

/** @param {string} id @param {IncomingMessage} request */
async function place(id, request) {
  const body = { id, ...(await readOrder(request)) };
  // The order's id is also the message's, so a form that is submitted twice places one order.
  await sprag.startWorkflow("orders", { type: "PlaceOrder", session: id, id, body });
}

/** @param {string} id @param {IncomingMessage} request */
async function decide(id, request) {
  await sprag.signalWorkflow("orders", { type: "CustomerDecided", session: id, body: await readDecision(request) });
}

/** @param {string} id @param {IncomingMessage} request */
async function cancel(id, request) {
  await sprag.cancelWorkflow("orders", { session: id, reason: await readCancellation(request) });
}

/**
 * Sends the order's status, and then each change, as server-sent events. The browser reconnects if the stream ends.
 * @param {string} id @param {ServerResponse} response
 */
async function follow(id, response) {
  const disconnect = new AbortController();
  response.on("close", () => disconnect.abort());
  response.writeHead(200, { "content-type": "text/event-stream", "cache-control": "no-store" }).flushHeaders();
  try {
    for await (const reply of sprag.watch("orders", { type: "OrderStatus", session: id, signal: disconnect.signal })) {
      response.write(`data: ${JSON.stringify(toView(/** @type {Progress | null} */ (reply)))}\n\n`);
    }
  } catch (error) {
    if (!disconnect.signal.aborted) console.error(error);
  }
  response.end();
}

/** Omits a failed workflow's error, which is for operators. @param {Progress | null} progress */
function toView(progress) {
  return {
    // An operator has ended a skipped workflow, so it will not be repaired.
    phase: progress?.error?.kind === "skipped" ? "stopped" : (progress?.phase ?? "unknown"),
    stage: progress?.status?.stage,
    missing: progress?.status?.missing ?? [],
    tracking: progress?.output?.tracking ?? [],
    reason: toCustomerReason(progress?.output),
  };
}

/** Shows only the order's own texts, because others name a provider's address. @param {Progress["output"]} output */
function toCustomerReason({ kind = "", reason } = {}) {
  if (!reason || ["sold-out", "undecided", "declined", "card-declined"].includes(kind)) return reason;
  return kind === "discarded" ? "the carrier could not ship the order" : "the order could not be processed";
}

/** @param {IncomingMessage} request @param {ServerResponse} response */
async function route(request, response) {
  const path = request.url ?? "";
  const [file, type] = FILES.get(path) ?? [];
  const [, id, name] = ORDER_PATH.exec(path) ?? [];
  const action = ACTIONS.get(name);
  if (request.method === "GET" && file) {
    const content = await readFile(new URL(file, import.meta.url));
    const policy = "default-src 'self'; img-src data:; frame-ancestors 'none'";
    response.writeHead(200, { "content-type": type, "content-security-policy": policy }).end(content);
  } else if (request.method === "GET" && name === "events") {
    await follow(id, response);
  } else if (request.method === "POST" && action) {
    await action(id, request);
    response.writeHead(202).end();
  } else {
    throw new RequestError(404, "Not found.");
  }
}

/** @param {unknown} error @returns {{ status: number, message: string }} */
function toProblem(error) {
  if (error instanceof RequestError) return error;
  console.error(error);
  if (error instanceof CallFailed) return { status: 422, message: "The order was not accepted." };
  return { status: 502, message: "The shop is not available. Try again." };
}

const server = createServer(async (request, response) => {
  try {
    await route(request, response);
  } catch (error) {
    const { status, message } = toProblem(error);
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify({ error: message }));
  }
});
await once(server.listen(Number(port), "127.0.0.1"), "listening");
console.log(`http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`);
