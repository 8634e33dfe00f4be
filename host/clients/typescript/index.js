// The Sprag client. index.d.ts documents its API.

import { CallPending, SpragError } from "./errors.js";
import { parse, stringify } from "./exact-json.js";
import { Operation, parseObject } from "./operation.js";
import { OPTIONS, checkOptions, checkReference, checkToken, checkUrl } from "./options.js";
import { hasProxyVariable, selectProxy } from "./proxy.js";
import { watchResponses } from "./watch.js";

export { CallFailed, CallPending, OutcomeUnknown, SpragError } from "./errors.js";
export { JsonNumber } from "./exact-json.js";

/** @import * as api from "./index.js" */
/** @import { Fetch, HttpResponse } from "./operation.js" */

const CANCEL_WORKFLOW = "sprag.CancelWorkflow";

/** @implements {api.Sprag} */
export class Sprag {
  #connection;

  /** @param {api.SpragOptions} options @param {unknown[]} surplus */
  constructor(options, ...surplus) {
    checkOptions("new Sprag", options, OPTIONS.client, surplus);
    const { url, token, timeout = 30_000, fetch } = options;
    const address = checkUrl("url", url);
    this.#connection = {
      url: address,
      token: checkToken("token", token),
      timeout,
      fetch: fetch ?? defaultFetch(new URL(address)),
    };
  }

  /** @type {api.Sprag["typed"]} */
  typed() {
    return /** @type {any} */ (this);
  }

  /** @type {api.Sprag["send"]} */
  async send(entity, message, ...surplus) {
    checkOptions("send", message, OPTIONS.send, surplus);
    return (await this.#send(entity, [message], message))[0];
  }

  /** @type {api.Sprag["sendBatch"]} */
  async sendBatch(entity, messages, options = {}, ...surplus) {
    checkOptions("sendBatch", options, OPTIONS.batch, surplus);
    if (typeof messages?.[Symbol.iterator] !== "function") throw new TypeError("sendBatch needs a list of messages");
    const batch = Array.from(messages);
    for (const message of batch) checkOptions("a message of sendBatch", message, OPTIONS.message);
    return this.#send(entity, batch, options);
  }

  /** @param {string} entity @param {api.Message[]} messages @param {api.RequestOptions} options */
  async #send(entity, messages, options) {
    const records = messages.map(toRecord);
    if (records.length === 0) return [];
    const ids = records.map(({ id }) => id);
    const operation = new Operation(this.#connection, options, ids);
    const response = await operation.request("POST", "send", entity, {
      headers: { "content-type": "application/json", "idempotency-key": crypto.randomUUID() },
      body: toJson("the message", records),
    });
    if (parseObject(response).items?.length !== ids.length) throw operation.unexpected(response);
    return ids;
  }

  /** @type {api.Sprag["call"]} */
  async call(entity, call, ...surplus) {
    checkOptions("call", call, OPTIONS.call, surplus);
    const id = call.id ?? crypto.randomUUID();
    return parseReply(await this.callRaw(entity, { ...call, id }), [id]);
  }

  /** @type {api.Sprag["callRaw"]} */
  async callRaw(entity, call, ...surplus) {
    checkOptions("callRaw", call, OPTIONS.call, surplus);
    const { endpoint } = call;
    const id = call.id ?? crypto.randomUUID();
    const operation = new Operation(this.#connection, call, [id]);
    const request = toRequest(call, { id, endpoint, correlation_id: call.correlationId });
    const response = await operation.request("POST", "call", entity, request);
    return awaitAnswer(operation, { entity, messageId: id, endpoint }, response, false);
  }

  /** @type {api.Sprag["wait"]} */
  async wait(call, options = {}, ...surplus) {
    return parseReply(await this.#wait("wait", call, options, surplus), [call.messageId]);
  }

  /** @type {api.Sprag["waitRaw"]} */
  async waitRaw(call, options = {}, ...surplus) {
    return this.#wait("waitRaw", call, options, surplus);
  }

  /**
   * @param {string} method @param {api.CallReference} call @param {api.CallOptions} options @param {unknown[]} surplus
   * @param {number} [defaultTimeout] Replaces that of the client.
   */
  async #wait(method, call, options, surplus, defaultTimeout) {
    checkReference(method, call);
    checkOptions(method, options, OPTIONS.wait, surplus);
    const timeout = options.timeout ?? defaultTimeout;
    const operation = new Operation(this.#connection, { ...options, timeout }, [call.messageId]);
    return awaitAnswer(operation, call, await getAnswer(operation, call), true);
  }

  /** @type {api.Sprag["query"]} */
  async query(endpoint, query, ...surplus) {
    checkOptions("query", query, OPTIONS.query, surplus);
    return parseReply(await this.queryRaw(endpoint, query), []);
  }

  /** @type {api.Sprag["queryRaw"]} */
  async queryRaw(endpoint, query, ...surplus) {
    checkOptions("queryRaw", query, OPTIONS.query, surplus);
    const operation = new Operation(this.#connection, query, []);
    return toReply(await operation.request("POST", "query", endpoint, toRequest(query)));
  }

  /** @type {api.Sprag["watch"]} */
  watch(endpoint, query, ...surplus) {
    checkOptions("watch", query, OPTIONS.watch, surplus);
    requireSession(query);
    const convert = (/** @type {HttpResponse} */ response) => parseReply(toReply(response), []);
    return watchResponses(this.#connection, endpoint, toRequest(query), query, convert);
  }

  /** @type {api.Sprag["watchRaw"]} */
  watchRaw(endpoint, query, ...surplus) {
    checkOptions("watchRaw", query, OPTIONS.watch, surplus);
    requireSession(query);
    return watchResponses(this.#connection, endpoint, toRequest(query), query, toReply);
  }

  /** @type {api.Sprag["startWorkflow"]} */
  async startWorkflow(entity, start, ...surplus) {
    checkOptions("startWorkflow", start, OPTIONS.call, surplus);
    requireSession(start);
    const { endpoint } = start;
    const id = start.id ?? crypto.randomUUID();
    const operation = new Operation(this.#connection, start, [id]);
    const request = toRequest(start, { id, endpoint, correlation_id: start.correlationId, timeout: "0s" });
    const response = await operation.request("POST", "call", entity, request);
    const call = { entity, messageId: id, endpoint };
    if (response.status === 202) return readAccepted(operation, call, response).call;
    if (!response.headers.has("sprag-message-id")) throw operation.unexpected(response);
    return call;
  }

  /** @type {api.Sprag["signalWorkflow"]} */
  async signalWorkflow(entity, message, ...surplus) {
    checkOptions("signalWorkflow", message, OPTIONS.send, surplus);
    requireSession(message);
    return this.send(entity, message);
  }

  /** @type {api.Sprag["cancelWorkflow"]} */
  async cancelWorkflow(entity, cancellation, ...surplus) {
    checkOptions("cancelWorkflow", cancellation, OPTIONS.cancellation, surplus);
    const { workflow, reason, force, ...message } = cancellation;
    return this.signalWorkflow(entity, { ...message, type: CANCEL_WORKFLOW, body: { workflow, reason, force } });
  }

  /** @type {api.Sprag["awaitWorkflow"]} */
  async awaitWorkflow(start, options = {}, ...surplus) {
    return parseReply(await this.#wait("awaitWorkflow", start, options, surplus, Infinity), [start.messageId]);
  }

  /** @type {api.Sprag["awaitWorkflowRaw"]} */
  async awaitWorkflowRaw(start, options = {}, ...surplus) {
    return this.#wait("awaitWorkflowRaw", start, options, surplus, Infinity);
  }
}

/** @param {{ session?: string }} message */
function requireSession({ session }) {
  if (!session) throw new TypeError("session is required for a watch or a workflow");
}

/** @param {URL} base @returns {Fetch} */
function defaultFetch(base) {
  const environment = globalThis.process?.env ?? {};
  if (!hasProxyVariable(environment)) return (...request) => globalThis.fetch(...request);
  const proxy = selectProxy(base, environment);
  /** @type {Promise<Fetch> | undefined} */
  let loaded;
  return async (...request) => {
    // Imported on demand, so that the client also runs without the modules of Node.js.
    loaded ??= import("./node-transport.js").then(({ createFetch }) => createFetch(base, proxy));
    return (await loaded)(...request);
  };
}

/**
 * Writes every BigInt as a number, and negative zero as 0, which a handler can read as an integer.
 * @param {string} name @param {unknown} value
 */
function toJson(name, value) {
  return stringify(name, value, (number) => typeof number === "bigint");
}

/**
 * Builds the address itself: the host's `Location` lacks a proxy's path prefix.
 * @param {Operation} operation @param {api.CallReference} call
 */
function getAnswer(operation, { entity, messageId, endpoint, request }) {
  return operation.request("GET", "call", entity, { query: { id: messageId, endpoint, request } });
}

/**
 * @param {Operation} operation @param {api.CallReference} call @param {HttpResponse} response
 * @param {boolean} whileDelayed Whether to keep waiting for a call that is parked, retrying or handed off.
 */
async function awaitAnswer(operation, call, response, whileDelayed) {
  while (response.status === 202) {
    const accepted = readAccepted(operation, call, response);
    call = accepted.call;
    if ((accepted.status !== "pending" && !whileDelayed) || performance.now() >= operation.waitUntil) {
      throw new CallPending(accepted.status, call);
    }
    await operation.pause();
    response = await getAnswer(operation, call);
  }
  return toReply(response);
}

/**
 * Reads a 202 response.
 * @param {Operation} operation @param {api.CallReference} call @param {HttpResponse} response
 * @returns {{ status: api.PendingStatus, call: api.CallReference }}
 */
function readAccepted(operation, call, response) {
  const { status, location } = parseObject(response);
  if (typeof status !== "string" || typeof location !== "string") throw operation.unexpected(response);
  const parameters = new URLSearchParams(location.split("?")[1]);
  // On a topic, the host may have chosen the endpoint by the subscriptions' filters.
  const endpoint = parameters.get("endpoint") ?? call.endpoint;
  const request = parameters.get("request") ?? undefined;
  return {
    status: /** @type {api.PendingStatus} */ (status),
    call: { entity: call.entity, messageId: call.messageId, endpoint, request },
  };
}

/** Copies bytes, so that every attempt sends the same ones. @param {api.Query} message */
function encodeBody({ body, contentType }) {
  if (body === undefined) return { contentType };
  if (typeof body === "string") {
    // UTF-8 cannot hold half of a character, so it would become U+FFFD.
    if (!body.isWellFormed()) throw new TypeError("body contains an unpaired surrogate");
    return { content: body, contentType: contentType ?? "text/plain; charset=utf-8" };
  }
  if (body instanceof Blob || body instanceof ReadableStream) throw new TypeError("read the body into bytes first");
  if (body instanceof ArrayBuffer) body = new Uint8Array(body);
  if (ArrayBuffer.isView(body)) {
    const content = new Uint8Array(body.buffer, body.byteOffset, body.byteLength).slice();
    return { content, contentType: contentType ?? "application/octet-stream" };
  }
  return { content: toJson("body", body), contentType: contentType ?? "application/json" };
}

/** @param {api.Message} message */
function toRecord(message) {
  const { content, contentType } = encodeBody(message);
  return {
    id: message.id ?? crypto.randomUUID(),
    type: message.type,
    session: message.session,
    ...(content instanceof Uint8Array ? { body_base64: toBase64(content) } : { body: content }),
    content_type: contentType,
    headers: message.headers,
    correlation_id: message.correlationId,
    at: message.at?.toISOString(),
    delay_ms: message.delay,
    ttl_ms: message.ttl,
  };
}

/** @param {api.Query} message @param {Record<string, string | undefined>} [parameters] */
function toRequest(message, parameters) {
  const { content, contentType } = encodeBody(message);
  const { type, session, headers } = message;
  return {
    query: { type, session, headers: headers && toJson("headers", headers), ...parameters },
    headers: { "content-type": contentType },
    body: content,
  };
}

/** @param {Uint8Array} bytes */
function toBase64(bytes) {
  let binary = "";
  for (let at = 0; at < bytes.length; at += 8192) binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(binary);
}

/** @param {HttpResponse} response @returns {api.RawReply | undefined} */
function toReply({ status, headers, body }) {
  if (status === 204) return undefined;
  const type = headers.get("sprag-reply-type");
  return {
    type: type === null ? undefined : decodeURIComponent(type),
    contentType: headers.get("content-type") ?? undefined,
    body,
    text: () => new TextDecoder("utf-8", { fatal: true }).decode(body),
  };
}

/** @param {api.RawReply | undefined} reply @param {string[]} messageIds */
function parseReply(reply, messageIds) {
  if (!reply?.body.length) return undefined;
  try {
    return parse(reply.text());
  } catch (cause) {
    const message = `the reply is not JSON (${reply.contentType}); read it with a raw method, such as callRaw`;
    throw new SpragError(message, { httpStatus: 200, messageIds, cause });
  }
}
