// Calls a handler without a host, for unit tests.

import { createHash, randomUUID } from "node:crypto";
import { parse } from "../exact-json.js";
import { checkMembers, checkName } from "./checks.js";
import { toJson } from "./effects.js";
import { handleEvent } from "./handle.js";
import { failed } from "./results.js";

/** @import * as api from "./index.js" */

const ATTRIBUTES = ["id", "endpoint", "session", "attempt", "deliveryCount", "correlationId", "subject", "properties"];

/** @type {(handlers: api.Handlers, message: api.TestMessage) => Promise<api.Result>} */
export async function deliver(handlers, message) {
  checkMembers("the message", message, ["type", "json", "body", "contentType", ...ATTRIBUTES]);
  const { id = randomUUID(), endpoint = "test", session, json, body } = message;
  if (json !== undefined && body !== undefined) throw new TypeError("a message has either json or body, not both");
  let contentType;
  if (json !== undefined) contentType = "application/json";
  else if (body !== undefined) contentType = typeof body === "string" ? "text/plain" : "application/octet-stream";

  const type = checkName("type", message.type);
  const payload = json === undefined ? (body ?? "") : toJson("json", json);
  const event = {
    attributes: {
      id,
      type,
      endpoint,
      session,
      attempt: message.attempt ?? 1,
      deliveryCount: message.deliveryCount ?? 1,
      key: createHash("sha256").update(`${endpoint}\n${id}`).digest("hex"),
      correlationId: message.correlationId,
      subject: message.subject,
      traceparent: undefined,
      tracestate: undefined,
      contentType: message.contentType ?? contentType,
      enqueuedAt: new Date(),
      properties: message.properties ?? {},
    },
    digest: createHash("sha256")
      .update(JSON.stringify([endpoint, session, type]))
      .update(payload)
      .digest("hex"),
    dispatched: BigInt(Date.now()),
    payload,
  };
  // A worker would leave the message to another, which a test does not have.
  const refuseType = () => {
    throw failed("unknown-type", `the service has no handler for the type ${message.type}`);
  };
  const isHandled = Object.hasOwn(handlers, message.type) || handlers["*"] !== undefined;
  const chosen = isHandled ? handlers : { "*": refuseType };
  const { signal } = new AbortController();
  const run = { id, event, aliases: [type], signal, getLimits: () => undefined, log: console.error };
  return parse((await handleEvent(chosen, run)).json);
}
