// The transport for SDK copies whose contract is older than 0.1.4, and has only wasi:http. The engine's own `fetch`
// cannot be used for this, because it discards the host's error codes.

/** @import { Exchange, Outgoing } from "./client.mjs" */

const { imports } = Reflect.get(globalThis, Symbol.for("sprag.host"));
const { Fields, OutgoingBody, OutgoingRequest } = imports["wasi:http/types"] ?? {};
const { handle } = imports["wasi:http/outgoing-handler"] ?? {};
const { poll } = imports["wasi:io/poll"] ?? {};
const { subscribeDuration } = imports["wasi:clocks/monotonic-clock"] ?? {};

/** Whether the handler's world imports HTTP. */
export const hasHttp = Boolean(handle);

/** The engine's event loop cannot wait for these pollables, so the two take turns. Timers are at most this late. */
const TURN_NANOSECONDS = 10_000_000n;
const READ_BYTES = 65536n;
const dispose = Symbol.dispose ?? Symbol.for("dispose");
const startTimer = setTimeout;
const stopTimer = clearTimeout;

/** @type {Set<WasiExchange>} */
const exchanges = new Set();
/** @type {ReturnType<typeof setTimeout> | undefined} */
let nextTurn;

function scheduleTurn() {
  nextTurn ??= startTimer(takeTurn, 0);
}

function takeTurn() {
  nextTurn = undefined;
  const waiting = [...exchanges].filter((exchange) => exchange.waiter);
  if (waiting.length === 0) return;
  const end = subscribeDuration(TURN_NANOSECONDS);
  const ready = poll([...waiting.map((exchange) => exchange.waiter?.pollable), end]);
  end[dispose]();
  for (const index of ready) waiting[index]?.wake();
  if (waiting.some((exchange) => exchange.waiter)) scheduleTurn();
}

/** Frees the requests that an earlier run or a workflow's step left open, without resuming its code. */
export function abandonExchanges() {
  if (nextTurn !== undefined) stopTimer(nextTurn);
  nextTurn = undefined;
  for (const exchange of exchanges) {
    if (exchange.waiter) exchange.waiter.resolve = () => {};
    exchange.close();
  }
}

/** @type {(tag: string, detail?: string) => object} */
const failure = (tag, detail) => ({ payload: { tag }, detail });

/** @type {(text: string) => Uint8Array} */
const toBytes = (text) => Uint8Array.from(text, (character) => character.charCodeAt(0));

/** @type {(bytes: Uint8Array) => string} */
const fromBytes = (bytes) => Reflect.apply(String.fromCharCode, undefined, bytes);

/** @implements {Exchange} */
export class WasiExchange {
  /** @type {{ pollable: any, resolve: () => void } | undefined} */
  waiter;
  /** @type {any[]} The host's resources, each after its parent. */
  #resources = [];
  /** @type {any} */
  #stream;
  #request;

  /** @param {Outgoing} request */
  constructor(request) {
    this.#request = request;
    exchanges.add(this);
  }

  async send() {
    const { body } = this.#request;
    const request = this.#createRequest();
    const outgoing = body && request.body();
    const future = this.#hold(handle(request, undefined));
    if (body) await this.#write(outgoing, body);
    await this.#ready(future);
    this.#checkOpen();
    const { tag, val } = future.get().val;
    if (tag === "err") throw failure(val.tag);
    const response = this.#hold(val);
    /** @type {[string, Uint8Array][]} */
    const fields = this.#hold(response.headers()).entries();
    this.#stream = this.#hold(this.#hold(response.consume()).stream());
    /** @type {[string, string][]} */
    const headers = fields.map(([name, value]) => [name, fromBytes(value)]);
    return { status: response.status(), headers };
  }

  async read() {
    for (;;) {
      await this.#ready(this.#stream);
      this.#checkOpen();
      try {
        const chunk = this.#stream.blockingRead(READ_BYTES);
        if (chunk.length > 0) return chunk;
      } catch (error) {
        const { tag, val } = /** @type {any} */ (error).payload ?? {};
        if (tag === "closed") return undefined;
        if (tag !== "last-operation-failed") throw error;
        // A stream's error is only a text.
        const detail = this.#hold(val).toDebugString();
        throw failure("HTTP-response-incomplete", detail);
      }
    }
  }

  close() {
    exchanges.delete(this);
    this.wake();
    while (this.#resources.length > 0) this.#resources.pop()[dispose]();
  }

  wake() {
    this.waiter?.pollable[dispose]();
    this.waiter?.resolve();
    this.waiter = undefined;
  }

  #createRequest() {
    const { method, url, headers, body } = this.#request;
    // The host removes this header, negotiates a content coding and decodes the response.
    const fields = [...headers, ["sprag-decompress", "true"]];
    if (body) fields.push(["content-length", String(body.length)]);
    try {
      const request = new OutgoingRequest(Fields.fromList(fields.map(([name, value]) => [name, toBytes(value)])));
      request.setMethod({ tag: "other", val: method });
      request.setScheme({ tag: url.protocol === "https:" ? "HTTPS" : "HTTP" });
      request.setAuthority(url.host);
      request.setPathWithQuery(url.pathname + url.search);
      return request;
    } catch {
      throw failure("HTTP-request-invalid", "the request has an invalid method, URL or header");
    }
  }

  /**
   * @param {any} outgoing
   * @param {Uint8Array} content
   */
  async #write(outgoing, content) {
    const stream = this.#hold(this.#hold(outgoing).write());
    try {
      for (let written = 0; written < content.length;) {
        const room = Number(stream.checkWrite());
        if (room > 0) stream.write(content.subarray(written, (written += room)));
        else await this.#ready(stream);
        this.#checkOpen();
      }
      this.#resources.pop()[dispose]();
      OutgoingBody.finish(this.#resources.pop(), undefined);
    } catch (error) {
      // The server has stopped reading. The response, or its error code, says why.
      if (!(/** @type {any} */ (error).payload)) throw error;
    }
  }

  /** @param {any} resource */
  #hold(resource) {
    this.#resources.push(resource);
    return resource;
  }

  /** An exchange may have been closed during any `await`. */
  #checkOpen() {
    if (!exchanges.has(this)) throw failure("connection-terminated");
  }

  /**
   * @param {any} source
   * @returns {Promise<void>}
   */
  #ready(source) {
    this.#checkOpen();
    scheduleTurn();
    return new Promise((resolve) => (this.waiter = { pollable: source.subscribe(), resolve }));
  }
}
