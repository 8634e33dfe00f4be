// Fakes of a model's Chat Completions API and of a shop, in one server. The model follows a script: it looks up the
// order and the policy, requests a refund, and reports the outcome.

import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/**
 * @import { IncomingMessage, Server, ServerResponse } from "node:http"
 *
 * @typedef {{ role: string, content: string }} ChatMessage
 * @typedef {{ name: string, text: string, calls?: Record<string, object> }} Turn
 *
 * @typedef {object} Hooks
 * @property {(name: string) => void} log Gets the name of each request.
 * @property {(name: string, token?: number) => Promise<unknown>} pause Delays a token or a response of the shop.
 */

const MODEL_KEY = "fake-key";
const MAX_MESSAGE_LENGTH = 2000;
const LONG_ANSWER = " bla".repeat(4000);
const SHOP_REPLIES = new Map([
  ["/shop/orders/o-17", { item: "lamp", cents: 3500, daysSinceDelivery: 3 }],
  ["/shop/policy", { text: "Damaged items are refunded in full within 30 days of delivery." }],
]);

/** @type {Hooks} */
const DEFAULT_HOOKS = {
  log: (name) => console.log(`fake: ${name}`),
  pause: (_name, token) => sleep(token === undefined ? 1000 : token < 50 ? 100 : 2),
};

/** @type {(messages: ChatMessage[], request: string) => Turn} */
function chooseTurn(messages, request) {
  const results = messages.filter(({ role }) => role === "tool").map(({ content }) => content);
  if (results.length === 0) {
    return { name: "plan", text: "I will check your order and our policy.", calls: { getOrder: {}, getPolicy: {} } };
  }
  if (!results[0].includes('"cents"')) return { name: "answer", text: "I could not find your order." };
  if (results.length === 2) {
    const { item, cents } = JSON.parse(results[0]);
    const calls = { refund: { cents, reason: `damaged ${item}` } };
    return { name: "propose", text: `The policy covers your ${item}, so I am requesting a refund.`, calls };
  }
  const text = results[2].includes('"refundId"') ? "Your refund is on its way." : "Your refund was not approved.";
  return { name: "answer", text: request.includes("in detail") ? text + LONG_ANSWER : text };
}

/** @type {(response: ServerResponse, status: number, body: object) => void} */
function respond(response, status, body) {
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
}

/** @type {(response: ServerResponse, turn: Turn, hooks: Hooks) => Promise<void>} */
async function streamTurn(response, { name, text, calls }, hooks) {
  const created = Math.floor(Date.now() / 1000);
  /** @type {(delta: object, finishReason?: string) => void} */
  function send(delta, finishReason) {
    const choices = [{ index: 0, delta, finish_reason: finishReason ?? null }];
    const chunk = { id: `chatcmpl-${name}`, object: "chat.completion.chunk", created, model: "fake", choices };
    response.write(`data: ${JSON.stringify(chunk)}\n\n`);
  }

  hooks.log(`model ${name}`);
  response.writeHead(200, { "content-type": "text/event-stream" });
  for (const [index, content] of text.split(/(?= )/).entries()) {
    await hooks.pause(`model ${name}`, index);
    if (response.destroyed) return;
    send({ content });
  }
  for (const [index, [tool, input]] of Object.entries(calls ?? {}).entries()) {
    const call = { name: tool, arguments: JSON.stringify(input) };
    send({ tool_calls: [{ index, id: `call-${tool}`, type: "function", function: call }] });
  }
  send({}, calls ? "tool_calls" : "stop");
  response.end("data: [DONE]\n\n");
}

/** @type {(request: IncomingMessage, response: ServerResponse, hooks: Hooks) => Promise<void>} */
async function serveModel(request, response, hooks) {
  /** @type {(status: number, message: string) => void} */
  function refuse(status, message) {
    hooks.log(`model ${status}`);
    respond(response, status, { error: { message } });
  }

  const { messages } = /** @type {{ messages: ChatMessage[] }} */ (await json(request));
  const text = messages.find(({ role }) => role === "user")?.content ?? "";
  if (request.headers.authorization !== `Bearer ${MODEL_KEY}`) return refuse(401, "incorrect API key");
  if (text.length > MAX_MESSAGE_LENGTH) return refuse(400, "the maximum context length is exceeded");
  await streamTurn(response, chooseTurn(messages, text), hooks);
}

/** @type {(request: IncomingMessage, response: ServerResponse, hooks: Hooks) => Promise<void>} */
async function serveShop(request, response, hooks) {
  const name = `${request.method} ${request.url}`;
  hooks.log(name);
  await hooks.pause(name);
  // A repeated request has the same key, and so names the same refund.
  if (name === "POST /shop/refunds") return respond(response, 200, { refundId: request.headers["idempotency-key"] });
  const reply = SHOP_REPLIES.get(request.url ?? "");
  respond(response, reply ? 200 : 404, reply ?? { error: "not found" });
}

/** @type {(hooks?: Hooks) => Server} */
export function createFakes(hooks = DEFAULT_HOOKS) {
  return createServer((request, response) => {
    const serve = request.url === "/v1/chat/completions" ? serveModel : serveShop;
    serve(request, response, hooks).catch((error) => {
      if (response.headersSent) response.destroy(error);
      else respond(response, 500, { error: { message: String(error) } });
    });
  });
}
