// Sends requests through the contract's `http` interface without blocking timers or other requests.
//
// A request starts with the handler's next host call. Usually the handler awaits it first, and one call does both.

import { cancelTask, hasTasks, queueTask, turn } from "../event-loop.mjs";

/** @import { Exchange, Outgoing } from "./client.mjs" */

/**
 * @typedef {object} Part What has arrived of a response since its previous part.
 * @property {number} id
 * @property {{ status: number, headers: string } | undefined} head
 * @property {Uint8Array} body
 * @property {boolean} isLast
 * @property {{ code: string, detail?: string } | undefined} error
 */

const { imports, hooks } = Reflect.get(globalThis, Symbol.for("sprag.host"));
const { start, startAndWait, wait, cancel, stageBody } = imports["sprag:handler/http"] ?? {};

/** Whether the handler's world imports HTTP. */
export const hasHttp = Boolean(start);

/** The engine's event loop cannot wait for responses, so the two take turns. Timers are at most this late. */
const TURN_MILLISECONDS = 10;
const LONGEST_WAIT = 2 ** 32 - 1;
/** A host call can pass only so much. */
const PIECE_BYTES = 1 << 20;
/** The error's `cause.code` is `HTTP-request-invalid` for these, as with `wasi:http`. */
const MALFORMED_REQUEST_CODES = ["HTTP-request-method-invalid", "HTTP-request-header-invalid"];

/** @type {Map<number, { origin: number, resume(part: Part): void }>} The requests whose next part is awaited. */
const waiters = new Map();
/** @type {{ id: number, request: Outgoing } | undefined} The latest request, until the host has it. */
let postponed;
let isTurnQueued = false;
let lastId = 0;
const latestId = new Uint32Array(new ArrayBuffer(4));

// For pg-event-loop.mjs and pending-work.mjs.
const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
runtime.awaitsResponse = () => waiters.size > 0;
runtime.startPostponedRequest = () => {
  const hasRequest = postponed !== undefined;
  startPostponed();
  return hasRequest;
};

function queueTurn() {
  if (!isTurnQueued) queueTask(takeTurn);
  isTurnQueued = true;
}

/** @type {(id: number, request: Outgoing) => void} */
function postpone(id, request) {
  startPostponed();
  postponed = { id, request };
  hooks.beforeImport = startPostponed;
}

function takePostponed() {
  const taken = postponed;
  postponed = undefined;
  hooks.beforeImport = undefined;
  return taken;
}

/** @param {number} [timeout] With it, the call also waits for the first part. */
function startPostponed(timeout) {
  if (!postponed) return;
  const { id, request } = /** @type {NonNullable<typeof postponed>} */ (takePostponed());
  let part;
  try {
    const staged = stage(request);
    part = timeout === undefined ? start(id, staged) : startAndWait(id, staged, timeout);
  } catch (error) {
    const { payload } = /** @type {any} */ (error);
    if (!payload) throw error;
    const detail = payload.detail ?? "the request has an invalid method, URL or header";
    const isMalformed = MALFORMED_REQUEST_CODES.includes(payload.code);
    part = failedPart(id, isMalformed ? { code: "HTTP-request-invalid", detail } : payload);
  }
  if (!part) return;
  if (timeout === undefined) deliver(part);
  else deliverInTurn(part);
}

/**
 * Passes all but the last piece of the body, and returns the host's request.
 * @param {Outgoing} request
 */
function stage({ method, url, headers, body }) {
  for (; body && body.length > PIECE_BYTES; body = body.subarray(PIECE_BYTES)) {
    stageBody(body.subarray(0, PIECE_BYTES));
  }
  const fields = Array.isArray(headers) ? headers : [...headers];
  return { method, url: url.href, headers: fields, body, negotiation: "decompress" };
}

/** @type {(id: number, error: Part["error"]) => Part} */
const failedPart = (id, error) => ({ id, head: undefined, body: new Uint8Array(), isLast: true, error });

function takeTurn() {
  isTurnQueued = false;
  if (!postponed) waitForParts();
  else if (waiters.size > 1) startPostponed();
  else startPostponed(hasTasks() ? TURN_MILLISECONDS : LONGEST_WAIT);
  if (waiters.size > 0) queueTurn();
}

function waitForParts() {
  if (waiters.size === 0) return;
  // Iterating is slow, and usually only the latest request is open.
  const isLatestOnly = waiters.size === 1 && waiters.has(lastId);
  latestId[0] = lastId;
  const ids = isLatestOnly ? latestId : new Uint32Array([...waiters.keys()]);
  /** @type {Part[]} */
  const parts = wait(ids, hasTasks() ? BigInt(TURN_MILLISECONDS) : undefined);
  for (let index = 0; index < parts.length; index++) {
    const part = parts[index];
    if (index === 0 || originOf(part) === turn.origin) deliverInTurn(part);
    // The promise jobs of one turn all have the same origin.
    else queueTask(() => deliverInTurn(part));
  }
}

/** @param {Part} part */
const originOf = (part) => waiters.get(part.id)?.origin ?? turn.origin;

/** @param {Part} part */
function deliverInTurn(part) {
  turn.origin = originOf(part);
  deliver(part);
}

/** @param {Part} part */
function deliver(part) {
  const waiter = waiters.get(part.id);
  waiters.delete(part.id);
  waiter?.resume(part);
}

/** Forgets the requests that an earlier run or a workflow's step left open, without resuming its code. */
export function abandonExchanges() {
  takePostponed();
  if (isTurnQueued) cancelTask(takeTurn);
  isTurnQueued = false;
  if (waiters.size > 0) waiters.clear();
}

/** @type {(tag: string, detail?: string) => object} */
const failure = (tag, detail) => ({ payload: { tag }, detail });

/** A response's status and headers, and its body if all of it arrived with them. */
class Head {
  #lines;
  /** @type {[string, string][] | undefined} */
  #headers;

  /**
   * @param {{ status: number, headers: string }} head
   * @param {Uint8Array | undefined} body
   */
  constructor(head, body) {
    this.status = head.status;
    this.body = body;
    this.#lines = head.headers;
  }

  get headers() {
    if (this.#headers) return this.#headers;
    const lines = this.#lines.split("\r\n");
    this.#headers = [];
    for (let index = 0; index < lines.length - 1; index++) {
      const line = lines[index];
      const colon = line.indexOf(":");
      this.#headers.push([line.slice(0, colon), line.slice(colon + 2)]);
    }
    return this.#headers;
  }
}

/** @implements {Exchange} */
export class HostExchange {
  #id = ++lastId;
  #request;
  /** @type {Part | undefined} The latest part. Reading empties its body. */
  #part;
  #isClosed = false;

  /** @param {Outgoing} request */
  constructor(request) {
    this.#request = request;
  }

  /** @returns {Promise<Head>} */
  send() {
    return new Promise((resolve, reject) => {
      if (this.#isClosed) throw failure("connection-terminated");
      this.#await(({ head, body, isLast, error }) => {
        if (head) resolve(new Head(head, isLast && !error ? body : undefined));
        else reject(failure(String(error?.code), error?.detail));
      });
      postpone(this.#id, this.#request);
    });
  }

  /** @returns {Promise<Uint8Array | undefined>} */
  read() {
    return new Promise((resolve, reject) => {
      const take = () => {
        const part = this.#part;
        if (!part || this.#isClosed) {
          reject(failure("connection-terminated"));
        } else if (part.body.length > 0) {
          resolve(part.body);
          part.body = new Uint8Array();
        } else if (part.error) {
          reject(failure("HTTP-response-incomplete", part.error.detail ?? part.error.code));
        } else if (part.isLast) {
          resolve(undefined);
        } else {
          this.#await(take);
        }
      };
      take();
    });
  }

  close() {
    if (this.#isClosed) return;
    this.#isClosed = true;
    if (this.#part?.isLast) return;
    if (postponed?.id === this.#id) takePostponed();
    else cancel(this.#id);
    deliver(failedPart(this.#id, { code: "connection-terminated" }));
  }

  /** @param {(part: Part) => void} callback */
  #await(callback) {
    waiters.set(this.#id, { origin: turn.origin, resume: (part) => callback((this.#part = part)) });
    queueTurn();
  }
}
