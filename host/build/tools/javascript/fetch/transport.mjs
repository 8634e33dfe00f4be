// Sends requests through the contract's `fetch` without blocking timers or other requests.
//
// A request starts with the handler's next host call. Usually the handler awaits it first, and one call does both.

import {
  TextSlot,
  bytes,
  finishCall,
  freeList,
  hooks,
  imports,
  interruptCall,
  takeBytes,
  takeText,
  words,
} from "../abi.mjs";
import { cancelTask, hasTasks, queueTask, settleInOrigin, turn } from "../event-loop.mjs";
import { RequestFailures, fetchFailed } from "./client.mjs";

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const { http } = imports;
const NativePromise = globalThis.Promise;
const encoder = new TextEncoder();

/** Whether the handler's world imports HTTP. */
export const hasHttp = http !== undefined;

/** The cases of the contract's `body-type`. */
export const NO_BODY = 0;
export const BYTES = 1;
export const TEXT = 2;

/** The engine's event loop cannot wait for responses, so the two take turns. Timers are at most this late. */
const TURN_MILLISECONDS = 10;
/** The host reads it as 2^32 - 1. */
const LONGEST_WAIT = -1;
/** A host call can pass only so much. */
const PIECE_BYTES = 1 << 20;
/** The error's `cause.code` is `HTTP-request-invalid` for these, as with `wasi:http`. */
const MALFORMED_REQUEST_CODES = ["HTTP-request-method-invalid", "HTTP-request-header-invalid"];
/** The size of the contract's `fetch-part`. `Exchange.read` has its offsets. */
const PART_BYTES = 72;

const methodSlot = new TextSlot(16);
const urlSlot = new TextSlot(1024);
const headersSlot = new TextSlot(2048);
const bodySlot = new TextSlot(8192);

/** @type {Exchange[]} The requests whose next part is awaited. */
const waiting = [];
/** @type {Exchange | undefined} The latest request, until the host has it. */
let postponed;
/** @type {Exchange | undefined} */
let lastAborted;
/** @type {RequestFailures | undefined} */
let failures;
let isTurnQueued = false;
let lastId = 0;

// For pg-event-loop.mjs, pending-work.mjs and the SDK.
const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
runtime.awaitsResponse = () => waiting.length > 0;
runtime.startPostponedRequest = () => {
  if (postponed === undefined) return false;
  startPostponed();
  return true;
};
runtime.classifyHttpError = (/** @type {unknown} */ error) => {
  const latest = waiting.at(-1);
  const unanswered = lastAborted && lastAborted.id > (latest?.id ?? 0) ? lastAborted : latest;
  return (failures ??= new RequestFailures()).classify(error, unanswered?.url);
};

/** Forgets the requests that an earlier run left open, without resuming its code. */
export function abandonExchanges() {
  failures = lastAborted = postponed = hooks.beforeImport = undefined;
  if (isTurnQueued) cancelTask(takeTurn);
  isTurnQueued = false;
  while (waiting.length > 0) waiting[0].stopWaiting();
}

function startPostponed() {
  const exchange = /** @type {Exchange} */ (postponed);
  // An earlier listener of the signal can call the host before this request's own listener has run.
  if (exchange.signal?.aborted) return exchange.abort();
  interruptCall(() => exchange.start(0));
  exchange.resume();
}

function takeTurn() {
  isTurnQueued = false;
  const exchange = postponed;
  if (exchange === undefined) {
    if (waiting.length > 0) waitForParts();
  } else if (waiting.length > 1) {
    startPostponed();
  } else {
    exchange.start(hasTasks() ? TURN_MILLISECONDS : LONGEST_WAIT);
    exchange.resumeInTurn();
  }
  if (waiting.length > 0) queueTurn();
}

function queueTurn() {
  if (!isTurnQueued) queueTask(takeTurn);
  isTurnQueued = true;
}

function waitForParts() {
  const ids = new Int32Array(waiting.length);
  for (let index = 0; index < ids.length; index++) ids[index] = waiting[index].id;
  bodySlot.writeBytes(new Uint8Array(ids.buffer));
  const result = http.waitForFetch(bodySlot.address, ids.length, hasTasks() ? TURN_MILLISECONDS : LONGEST_WAIT);
  const exchanges = [];
  for (let index = 0; index < words[(result + 4) >> 2]; index++) {
    const part = words[result >> 2] + index * PART_BYTES;
    exchanges[index] = waiting[ids.indexOf(words[part >> 2])];
    exchanges[index].read(part);
  }
  freeList(result);
  finishCall(result);
  for (let index = 0; index < exchanges.length; index++) {
    const exchange = exchanges[index];
    if (index === 0 || exchange.origin === turn.origin) exchange.resumeInTurn();
    // The promise jobs of one turn all have the same origin.
    else queueTask(() => exchange.resumeInTurn());
  }
}

/** @type {Exchange} The one whose promise is being created. */
let awaited;

/** @type {(resolve: (value: any) => void, reject: (error: unknown) => void) => void} */
function keepResolvers(resolve, reject) {
  awaited.resolve = resolve;
  awaited.reject = reject;
}

/** One call of `fetch`, from its arguments to the end of the response. Most members are added when they are set. */
export class Exchange {
  /**
   * @param {string} url It changes with each redirect.
   * @param {AbortSignal | undefined} signal
   * @param {(exchange: Exchange) => Response} createResponse
   */
  constructor(url, signal, createResponse) {
    this.id = ++lastId;
    this.url = url;
    this.signal = signal;
    this.createResponse = createResponse;
  }

  /**
   * @param {string} method
   * @param {string} headers As in the contract's `fetch-request`, like the numbers.
   * @param {number} headerCount
   * @param {number} bodyType
   * @param {string | Uint8Array} body
   * @param {number} redirectMode
   * @returns {Promise<Response>}
   */
  send(method, headers, headerCount, bodyType, body, redirectMode) {
    if (postponed !== undefined) startPostponed();
    /** @type {any} */
    this.request = { method, headers, headerCount, bodyType, body, redirectMode };
    postponed = this;
    hooks.beforeImport = startPostponed;
    return this.wait();
  }

  /** @returns {Promise<any>} */
  wait() {
    this.origin = turn.origin;
    waiting.push((awaited = this));
    if (this.signal !== undefined) {
      this.onAbort = () => this.abort();
      this.signal.addEventListener("abort", this.onAbort);
    }
    queueTurn();
    return new NativePromise(keepResolvers);
  }

  stopWaiting() {
    /** @type {((value: any) => void) | undefined} */
    this.resolve = undefined;
    /** @type {((error: unknown) => void) | undefined} */
    this.reject = undefined;
    if (waiting.length === 1) waiting.pop();
    else waiting.splice(waiting.indexOf(this), 1);
    if (this.signal !== undefined) this.signal.removeEventListener("abort", /** @type {() => void} */ (this.onAbort));
  }

  /** @param {number} timeout Unless it is 0, the call also waits for the first part. */
  start(timeout) {
    const { request } = this;
    postponed = hooks.beforeImport = this.request = undefined;
    // A UTF-16 code unit has at most three bytes.
    const body = request.body.length > PIECE_BYTES / 3 ? this.stage(request.body) : request.body;
    if (body === undefined) return;
    const methodLength = methodSlot.write(request.method);
    const urlLength = urlSlot.write(this.url);
    const headersLength = request.headerCount === 0 ? 0 : headersSlot.write(request.headers);
    const bodyLength = body === "" ? 0 : typeof body === "string" ? bodySlot.write(body) : bodySlot.writeBytes(body);
    // prettier-ignore
    const part = http.fetch(
      this.id, methodSlot.address, methodLength, urlSlot.address, urlLength, headersSlot.address, headersLength,
      request.headerCount, request.bodyType, bodySlot.address, bodyLength, request.redirectMode, timeout,
    );
    this.read(part);
    finishCall(part);
  }

  /**
   * Passes all but the last piece of the body, and returns that. Undefined if the request has failed.
   * @param {string | Uint8Array} body
   */
  stage(body) {
    let rest = typeof body === "string" ? encoder.encode(body) : body;
    try {
      for (; rest.length > PIECE_BYTES; rest = rest.subarray(PIECE_BYTES)) {
        host.imports["sprag:handler/http"].stageBody(rest.subarray(0, PIECE_BYTES));
      }
      return rest;
    } catch (error) {
      this.error = /** @type {any} */ (error).payload;
      if (!this.error) throw error;
      this.isLast = true;
      return undefined;
    }
  }

  /** @param {number} part The address of a `fetch-part`. */
  read(part) {
    if (bytes[part + 4] !== 0) {
      this.status = words[(part + 8) >> 2] & 0xffff;
      this.headerLines = takeText(part + 12);
      this.hasBody = bytes[part + 68] !== 0;
    }
    /** What has arrived of the body and has not been read. */
    this.chunk = words[(part + 24) >> 2] === 0 ? undefined : takeBytes(part + 20);
    this.isLast = bytes[part + 28] !== 0;
    if (bytes[part + 32] !== 0) {
      this.error = { code: takeText(part + 36), detail: bytes[part + 44] === 0 ? undefined : takeText(part + 48) };
    }
    if (bytes[part + 56] !== 0) {
      this.url = takeText(part + 60);
      this.isRedirected = true;
    }
  }

  resumeInTurn() {
    turn.origin = /** @type {number} */ (this.origin);
    this.resume();
  }

  /** Settles the promise of `wait`, if the latest part has what that is waiting for. */
  resume() {
    const { resolve } = this;
    if (resolve === undefined) return;
    if (this.isReadingBody) {
      if (this.chunk === undefined && !this.isLast) return;
      this.stopWaiting();
      resolve(undefined);
    } else if (this.status !== undefined) {
      this.stopWaiting();
      resolve(this.createResponse(this));
    } else if (this.isLast) {
      this.fail(this.createError());
    }
  }

  createError() {
    const { code, detail } = this.error;
    if (code === "fetch-invalid") return new TypeError(detail);
    if (code === "fetch-failed") return fetchFailed(detail);
    failures ??= new RequestFailures();
    if (!MALFORMED_REQUEST_CODES.includes(code)) return failures.add(this.url, "fetch failed", code, detail);
    const reason = detail ?? "the request has an invalid method, URL or header";
    return failures.add(this.url, "fetch failed", "HTTP-request-invalid", reason);
  }

  /** @param {unknown} error */
  fail(error) {
    const { origin = 0, reject } = /** @type {{ origin?: number, reject: (error: unknown) => void }} */ (this);
    this.stopWaiting();
    if (origin < turn.origin) settleInOrigin(origin, reject, error);
    else reject(error);
  }

  abort() {
    if (this.reject === undefined) return;
    lastAborted = this;
    this.fail(this.signal?.reason);
    this.close();
  }

  /** @returns {Promise<Uint8Array | undefined>} The next part of the body, or undefined at its end. */
  async readChunk() {
    this.isReadingBody = true;
    if (this.signal?.aborted) this.close();
    else if (this.chunk === undefined && !this.isLast) await this.wait();
    if (this.signal?.aborted) throw (lastAborted = this).signal?.reason;
    const { chunk, error } = this;
    this.chunk = undefined;
    if (chunk !== undefined || error === undefined) return chunk;
    failures ??= new RequestFailures();
    throw failures.add(this.url, "terminated", "HTTP-response-incomplete", error.detail ?? error.code);
  }

  /** Abandons the request. A pending read gets the end of the body. */
  close() {
    if (postponed === this) postponed = hooks.beforeImport = undefined;
    else if (!this.isLast) host.imports["sprag:handler/http"].cancel(this.id);
    this.isLast = true;
    this.resume();
  }
}
