// Runs the commands of fixture.py with the TypeScript client.

import assert from "node:assert/strict";
import dns from "node:dns";
import { createInterface } from "node:readline";
import { inspect } from "node:util";

import { JsonNumber, Sprag } from "../../host/clients/typescript/index.js";
import { selectProxy } from "../../host/clients/typescript/proxy.js";

const clients = new Map();
const running = new Map();

function toMessage({ json, text, base64, at, ...fields }) {
  const body = base64 === undefined ? (text ?? json) : Buffer.from(base64, "base64");
  return { ...fields, body, at: at && new Date(at) };
}

const VALUES = [
  ["[820982911946154508,2,19.90]", { body: [820982911946154508n, 2n, new JsonNumber("19.90")] }],
  ['{"a":[1]}', { body: new Map([["a", new Set([1])]]), headers: { id: 2n ** 63n } }],
  ['{"b":0}', { body: { a: undefined, b: -0 } }],
  ...[[NaN], [() => 1], { at: new Date(NaN) }, Promise.resolve(), () => 1, "\ud83d"].map((body) => [null, { body }]),
  [null, { headers: { total: Infinity } }],
];

async function writeValue(client, entity, [expected, fields]) {
  const message = { type: "Echo", session: "values", ...fields };
  const refused = (error) => (error instanceof TypeError ? null : Promise.reject(error));
  if (expected === null) assert.equal(await client.send(entity, message).catch(refused), null);
  return [expected, await client.callRaw(entity, message).then((reply) => reply.text(), refused)];
}

/** Returns each mistake's word, with the error that should contain it. */
function misuse(client, { url, token, entity }) {
  const message = { type: "Count", session: "misuse" };
  const reference = { entity, messageId: "misuse" };
  const mistakes = [
    ["`timeoutMs`", () => new Sprag({ url, token, timeoutMs: 1 })],
    ["too many", () => new Sprag({ url, token }, { timeout: 1 })],
    ["needs an object", () => new Sprag(url, token)],
    ["`sessionId`", () => client.send(entity, { type: "Count", sessionId: "s" })],
    ["`endpoint`", () => client.send(entity, { ...message, endpoint: "e" })],
    ["`onRepeat`", () => client.send(entity, { ...message, onRepeat() {} })],
    ["too many", () => client.send(entity, message, { delay: 60_000 })],
    ["`timeout`", () => client.sendBatch(entity, [{ ...message, timeout: 1 }])],
    ["`session`", () => client.sendBatch(entity, [message], { session: "s" })],
    ["a list", () => client.sendBatch(entity, message)],
    ["`delay`", () => client.call(entity, { ...message, delay: 1 })],
    ["too many", () => client.callRaw(entity, message, { id: "once" })],
    ["`id`", () => client.query(entity, { ...message, id: "q" })],
    ["`retryFor`", () => client.queryRaw(entity, { ...message, retryFor: 1 })],
    ["`retry_for`", () => client.watch(entity, { ...message, retry_for: 1 })],
    ["`endpoint`", () => client.wait(reference, { endpoint: "e" })],
    ["`endpont`", () => client.wait({ ...reference, endpont: "e" })],
    ["needs an object", () => client.wait(reference, 5000)],
    ["{ entity, messageId }", () => client.wait("misuse")],
    ["second argument", () => client.awaitWorkflow({ ...reference, timeout: 1 })],
    ["`ttl`", () => client.startWorkflow(entity, { ...message, ttl: 1 })],
    ["`json`", () => client.signalWorkflow(entity, { ...message, json: {} })],
    ["`type`", () => client.cancelWorkflow(entity, message)],
  ];
  const errorOf = async (mistake) => {
    try {
      await mistake();
      return "accepted";
    } catch (error) {
      if (error instanceof TypeError) return error.message;
      throw error;
    }
  };
  return Promise.all(mistakes.map(async ([word, mistake]) => [word, await errorOf(mistake)]));
}

function connect({ url, token, env }) {
  const key = JSON.stringify([url, token, env]);
  if (clients.has(key)) return clients.get(key);
  Object.assign(process.env, env);
  try {
    return clients.set(key, new Sprag({ url, token }).typed()).get(key);
  } finally {
    for (const name of Object.keys(env ?? {})) delete process.env[name];
  }
}

async function watch(client, { tag, entity, raw, count, retryFor, returnsOnCancel }, { signal, ...query }) {
  const replies = client[raw ? "watchRaw" : "watch"](entity, {
    ...query,
    retryFor,
    signal: returnsOnCancel ? undefined : signal,
  });
  if (returnsOnCancel) signal.addEventListener("abort", () => replies.return());
  for await (const reply of replies) {
    console.log(JSON.stringify({ tag, item: (raw ? describe(reply) : reply) ?? null }));
    if (--count === 0) break;
  }
}

function describe(reply) {
  return (
    reply && { type: reply.type, contentType: reply.contentType, base64: Buffer.from(reply.body).toString("base64") }
  );
}

async function run(command, signal) {
  const { method, entity, messages, id, endpoint, raw, timeout, traceparent, addresses } = command;
  if (addresses)
    dns.lookup = (_name, _options, done) =>
      done(
        null,
        addresses.map((address) => ({ address, family: 4 })),
      );
  const client = connect(command);
  if (method === "isProxied") return selectProxy(new URL(command.url), command.env) !== undefined;
  if (method === "writeValues") return Promise.all(VALUES.map((value) => writeValue(client, entity, value)));
  if (method === "misuse") return misuse(client, command);
  const options = { timeout, traceparent, signal };
  const message = { ...toMessage(messages[0] ?? {}), ...options };
  if (method === "inspect") return inspect(client, { depth: null, showHidden: true }) + JSON.stringify(client);
  if (method === "repeats") {
    const repeats = [];
    await client.call(entity, { ...message, onRepeat: ({ bodyDiffers }) => repeats.push(bodyDiffers) });
    return repeats;
  }
  if (method === "resend") {
    return (await client.callRaw(entity, { ...message, body: await client.call(entity, message) })).text();
  }
  if (method === "send") return client.send(entity, message);
  if (method === "sendBatch") return client.sendBatch(entity, messages.map(toMessage), options);
  if (method === "watch") return watch(client, command, message);
  if (method === "cancelWorkflow") return client.cancelWorkflow(entity, { ...command.cancellation, ...options });
  const isWait = method === "wait" || method === "awaitWorkflow";
  const parameters = isWait ? [{ entity, messageId: id, endpoint }, options] : [entity, { ...message, endpoint }];
  const reply = await client[raw ? `${method}Raw` : method](...parameters);
  return raw ? describe(reply) : reply;
}

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  const { tag } = command;
  if (command.method === "cancel") {
    running.get(tag).abort();
    continue;
  }
  running.set(tag, new AbortController());
  run(command, running.get(tag).signal)
    .then(
      (value) => ({ value }),
      (error) => ({ ...error, error: error.name, dump: inspect(error, { depth: null }) }),
    )
    .then((result) => console.log(JSON.stringify({ tag, ...result })));
}
