// The Response of `fetch` in a component. The engine's Headers, streams and Response objects cost more than a request,
// so it creates them only for members that need them. Reading the whole body needs no stream.

import "./classes.mjs";
import { reasonPhrase } from "./client.mjs";
import { isDisturbed } from "./disturbed.mjs";

/** @import { Exchange } from "./transport.mjs" */

const STATE = Symbol("response");
const { prototype } = Response;
const decoder = new TextDecoder();

const NativePromise = globalThis.Promise;
const toPromise = NativePromise.resolve.bind(NativePromise);
const { create, defineProperty } = Object;
const { parse } = JSON;
const EMPTY = new Uint8Array();

/** @type {(lines: string) => Headers} */
function parseHeaders(lines) {
  /** @type {(line: string) => [string, string]} */
  const toField = (line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 2)];
  return new Headers(lines.split("\r\n").slice(0, -1).map(toField));
}

/** @param {Exchange} exchange */
function createStream(exchange) {
  /** @type {UnderlyingDefaultSource<Uint8Array>} */
  const source = {
    pull: (controller) =>
      exchange
        .readChunk()
        .then((chunk) => (chunk ? controller.enqueue(chunk) : controller.close()))
        .catch((error) => controller.error(error)),
    cancel: () => exchange.close(),
  };
  // Reading ahead would leave a promise pending in a handler that ignores the body.
  return new ReadableStream(source, { highWaterMark: 0 });
}

/** @param {Exchange} exchange */
async function readRest(exchange) {
  const chunks = [];
  for (let chunk = await exchange.readChunk(); chunk; chunk = await exchange.readChunk()) chunks.push(chunk);
  const content = new Uint8Array(chunks.reduce((length, chunk) => length + chunk.length, 0));
  let offset = 0;
  for (const chunk of chunks) {
    content.set(chunk, offset);
    offset += chunk.length;
  }
  return content;
}

/** It is also the descriptor of the response's hidden property. */
class ResponseState {
  /**
   * @param {Exchange} exchange
   * @param {Response} [delegate] Holds the body once a member has needed a stream.
   */
  constructor(exchange, delegate) {
    this.value = this;
    this.exchange = exchange;
    this.delegate = delegate;
  }

  /** @returns {Headers} */
  getHeaders() {
    if (!this.headers) this.headers = parseHeaders(/** @type {string} */ (this.exchange.headerLines));
    return this.headers;
  }

  isBodyUsed() {
    if (this.isRead || !this.delegate) return this.isRead === true;
    const { body, bodyUsed } = this.delegate;
    return bodyUsed || (body !== null && isDisturbed(body));
  }

  getDelegate() {
    if (this.delegate) return this.delegate;
    if (!this.isRead) return (this.delegate = new Response(this.exchange.hasBody ? createStream(this.exchange) : null));
    // A body that has been read is a locked stream.
    this.delegate = new Response(new ReadableStream({ start: (controller) => controller.close() }));
    this.delegate.body?.getReader().read();
    return this.delegate;
  }

  /** @type {<T>(convert: (bytes: Uint8Array) => T) => Promise<T>} */
  read(convert) {
    const { exchange } = this;
    if (this.isRead || this.delegate !== undefined || !exchange.hasBody) {
      if (this.isBodyUsed() || this.delegate?.body?.locked) {
        return Promise.reject(new TypeError("Body is unusable: Body has already been read"));
      }
      const delegate = this.getDelegate();
      return delegate.arrayBuffer().then((buffer) => convert(new Uint8Array(buffer)));
    }
    this.isRead = true;
    if (!exchange.isLast || exchange.error || exchange.signal?.aborted) return readRest(exchange).then(convert);
    try {
      return toPromise(convert(exchange.chunk ?? EMPTY));
    } catch (error) {
      return Promise.reject(error);
    }
  }
}

/** @type {(exchange: Exchange, delegate?: Response) => Response} */
export function createLazyResponse(exchange, delegate) {
  return defineProperty(create(prototype), STATE, new ResponseState(exchange, delegate));
}

/** @type {(name: string, kind: "get" | "value", member: (state: ResponseState) => unknown) => void} */
function override(name, kind, member) {
  const descriptor = Object.getOwnPropertyDescriptor(prototype, name);
  const original = descriptor?.[kind];
  /** @this {any} */
  function dispatch() {
    const state = this[STATE];
    return state ? member(state) : original.call(this);
  }
  Object.defineProperty(dispatch, "name", { value: name });
  Object.defineProperty(prototype, name, { ...descriptor, [kind]: dispatch });
}

override("status", "get", (state) => state.exchange.status);
override("ok", "get", ({ exchange: { status = 0 } }) => status >= 200 && status <= 299);
override("statusText", "get", ({ exchange: { status = 0 } }) => reasonPhrase(status));
override("type", "get", () => "basic");
override("url", "get", (state) => new URL(state.exchange.url).href.split("#")[0]);
override("redirected", "get", (state) => state.exchange.isRedirected === true);
override("headers", "get", (state) => state.getHeaders());
override("bodyUsed", "get", (state) => state.isBodyUsed());
override("body", "get", (state) => state.getDelegate().body);
override("blob", "value", (state) => {
  const type =
    state
      .getHeaders()
      .get("content-type")
      ?.replace(/\s*;\s*/g, ";") ?? "";
  return state.read((bytes) => new Blob([new Uint8Array(bytes)], { type }));
});
override("clone", "value", (state) => {
  if (state.isBodyUsed()) throw new TypeError("Response.clone: Body has already been consumed.");
  return createLazyResponse(state.exchange, state.getDelegate().clone());
});

/** @type {Record<string, (bytes: Uint8Array) => unknown>} */
const CONVERSIONS = {
  text: (bytes) => decoder.decode(bytes),
  json: (bytes) => parse(decoder.decode(bytes)),
  bytes: (bytes) => new Uint8Array(bytes),
  arrayBuffer: (bytes) => new Uint8Array(bytes).buffer,
};
for (const [name, convert] of Object.entries(CONVERSIONS)) override(name, "value", (state) => state.read(convert));
