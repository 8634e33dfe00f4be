// Runs the commands of fixture.py with the TypeScript client.

import { createInterface } from "node:readline";
import { inspect } from "node:util";

import { Sprag } from "../../host/clients/typescript/index.js";

const clients = new Map();
const running = new Map();

function toMessage({ json, text, base64, at, ...fields }) {
  const body = base64 === undefined ? (text ?? json) : Buffer.from(base64, "base64");
  return { ...fields, body, at: at && new Date(at) };
}

async function run({ url, token, method, entity, messages, id, endpoint, raw, timeout, traceparent }, signal) {
  if (!clients.has(url + token)) clients.set(url + token, new Sprag({ url, token }));
  const client = clients.get(url + token);
  const repeats = [];
  const options = { timeout, traceparent, signal, onRepeat: ({ bodyDiffers }) => repeats.push(bodyDiffers) };
  const message = { ...toMessage(messages[0] ?? {}), ...options };
  if (method === "inspect") return inspect(client, { depth: null, showHidden: true }) + JSON.stringify(client);
  if (method === "repeats") return client.call(entity, message).then(() => repeats);
  if (method === "send") return client.send(entity, message);
  if (method === "sendBatch") return client.sendBatch(entity, messages.map(toMessage), options);
  const parameters =
    method === "wait" ? [{ entity, messageId: id, endpoint }, options] : [entity, { ...message, endpoint }];
  const reply = await client[raw ? `${method}Raw` : method](...parameters);
  if (!raw || !reply) return reply;
  return { type: reply.type, contentType: reply.contentType, base64: Buffer.from(reply.body).toString("base64") };
}

for await (const line of createInterface({ input: process.stdin })) {
  const { tag, ...command } = JSON.parse(line);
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
