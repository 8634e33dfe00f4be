// The Response of `fetch` in a component. The engine's Headers, streams and Response objects cost more than a request,
// so it creates them only for members that need them. Reading the whole body needs no stream.

import "./classes.mjs";
import { createBodyResponse, reasonPhrase } from "./client.mjs";
import { isDisturbed } from "./disturbed.mjs";

/** @import { Head, Incoming } from "./client.mjs" */

const STATE = Symbol("response");
const { prototype } = Response;
const decoder = new TextDecoder();

class ResponseState {
  /** @type {Headers | undefined} */
  #headers;
  /** @type {Response | undefined} Holds the body once a member has needed a stream. */
  #delegate;
  #isRead = false;

  /**
   * @param {Incoming} incoming
   * @param {Response} [delegate]
   */
  constructor(incoming, delegate) {
    this.incoming = incoming;
    this.#delegate = delegate;
  }

  get headers() {
    return (this.#headers ??= new Headers(this.incoming.head.headers));
  }

  get bodyUsed() {
    if (this.#isRead || !this.#delegate) return this.#isRead;
    const { body, bodyUsed } = this.#delegate;
    return bodyUsed || (body !== null && isDisturbed(body));
  }

  get delegate() {
    if (this.#delegate) return this.#delegate;
    if (!this.#isRead) return (this.#delegate = createBodyResponse(this.incoming));
    // A body that has been read is a locked stream.
    this.#delegate = new Response(new ReadableStream({ start: (controller) => controller.close() }));
    this.#delegate.body?.getReader().read();
    return this.#delegate;
  }

  /** @type {<T>(convert: (bytes: Uint8Array) => T) => Promise<T>} */
  read(convert) {
    const { body } = this.incoming;
    if (this.bodyUsed || this.#delegate?.body?.locked) {
      return Promise.reject(new TypeError("Body is unusable: Body has already been read"));
    }
    if (this.#delegate || !body) return this.delegate.arrayBuffer().then((buffer) => convert(new Uint8Array(buffer)));
    this.#isRead = true;
    return body.readAll(convert);
  }
}

/** @type {(incoming: Incoming, delegate?: Response) => Response} */
export function createLazyResponse(incoming, delegate) {
  return Object.create(prototype, { [STATE]: { value: new ResponseState(incoming, delegate) } });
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

override("status", "get", ({ incoming }) => incoming.head.status);
override("ok", "get", ({ incoming }) => incoming.head.status >= 200 && incoming.head.status <= 299);
override("statusText", "get", ({ incoming }) => reasonPhrase(incoming.head.status));
override("type", "get", () => "basic");
override("url", "get", ({ incoming }) => incoming.url);
override("redirected", "get", ({ incoming }) => incoming.redirected);
override("headers", "get", (state) => state.headers);
override("bodyUsed", "get", (state) => state.bodyUsed);
override("body", "get", (state) => state.delegate.body);
override("blob", "value", (state) => {
  const type = state.headers.get("content-type")?.replace(/\s*;\s*/g, ";") ?? "";
  return state.read((bytes) => new Blob([new Uint8Array(bytes)], { type }));
});
override("clone", "value", (state) => {
  if (state.bodyUsed) throw new TypeError("Response.clone: Body has already been consumed.");
  return createLazyResponse(state.incoming, state.delegate.clone());
});

/** @type {Record<string, (bytes: Uint8Array) => unknown>} The copies belong to the handler's realm, not the bindings'. */
const CONVERSIONS = {
  text: (bytes) => decoder.decode(bytes),
  json: (bytes) => JSON.parse(decoder.decode(bytes)),
  bytes: (bytes) => new Uint8Array(bytes),
  arrayBuffer: (bytes) => new Uint8Array(bytes).buffer,
};
for (const [name, convert] of Object.entries(CONVERSIONS)) override(name, "value", (state) => state.read(convert));
