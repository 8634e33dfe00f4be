// Runs the HTTP requests of one operation, with retries, within its deadline.

import { CallFailed, OutcomeUnknown, SpragError } from "./errors.js";

/** @import { CallOptions, ErrorDetails } from "./index.js" */
/** @typedef {(url: string, init: RequestInit) => Promise<Pick<Response, "status" | "headers" | "arrayBuffer">>} Fetch */
/** @typedef {{ url: string, token: string, timeout: number, fetch: Fetch }} Connection */
/** @typedef {{ status: number, headers: Headers, body: Uint8Array }} HttpResponse */
/** @typedef {Record<string, string | undefined>} Fields */
/** @typedef {{ query?: Fields, headers?: Fields, body?: string | Uint8Array<ArrayBuffer> }} HttpRequest */

/** 507 is a full queue. */
const RETRIED_STATUSES = [429, 502, 503, 504, 507];
/** An earlier attempt with the same Idempotency-Key is still running. */
const KEY_IN_USE = "SPR0217";
/** The codes with which Node.js rejects a certificate. */
const CERTIFICATE_ERROR = /CERT|CRL|^UNABLE_TO_|^INVALID_(CA|PURPOSE)$|^PATH_LENGTH_EXCEEDED$|^HOSTNAME_MISMATCH$/;
/** Longer waits take several requests, so that proxies do not close an idle connection. */
const MAX_WAIT_MS = 30_000;
/** Replaces a connection whose peer has vanished. */
const MAX_ATTEMPT_MS = 60_000;
/** The longest delay that `setTimeout` supports. */
const MAX_SLEEP_MS = 2 ** 31 - 1;
export const MAX_BACKOFF_MS = 5000;

export class Operation {
  #connection;
  #options;
  #timeout;
  #deadline;
  /** Whether an attempt may have reached the host's storage. */
  #maybeStored = false;
  #hasReportedRepeat = false;

  /** @param {Connection} connection @param {CallOptions} options @param {string[]} messageIds */
  constructor(connection, options, messageIds) {
    const timeout = checkDuration("timeout", options.timeout ?? connection.timeout);
    this.#connection = connection;
    this.#options = options;
    this.#timeout = timeout;
    this.#deadline = performance.now() + timeout;
    // Leaves time for the host's "pending" response to arrive before the deadline.
    this.waitUntil = this.#deadline - Math.min(1000, timeout / 5);
    this.messageIds = messageIds;
  }

  /**
   * Returns a successful response, or 304 for a conditional request.
   *
   * With `longPoll`, the host holds the first attempt until the answer changes, and the timeout starts when that
   * attempt fails. The retries are not held, so that a recovery shows at once.
   * @param {"GET" | "POST"} method
   * @param {"send" | "call" | "query"} route
   * @param {string} name
   * @param {HttpRequest & { longPoll?: boolean }} request
   * @returns {Promise<HttpResponse>}
   */
  async request(method, route, name, { query, headers, body, longPoll = false }) {
    if (typeof name !== "string" || /^\.{0,2}$/.test(name)) throw new TypeError(`invalid entity or endpoint "${name}"`);
    const { url, token } = this.#connection;
    const { signal, traceparent } = this.#options;
    const init = {
      method,
      headers: new Headers(present({ ...headers, authorization: `Bearer ${token}`, traceparent })),
      body,
      redirect: /** @type {const} */ ("manual"),
    };
    for (let attempt = 0; ; attempt++) {
      const waitMs = Math.ceil(Math.max(1, Math.min(MAX_WAIT_MS, this.waitUntil - performance.now())));
      const isHeld = longPoll && attempt === 0;
      const timeout = route === "call" ? (query?.timeout ?? `${waitMs}ms`) : undefined;
      const parameters = present({ ...query, timeout, wait: isHeld ? `${MAX_WAIT_MS}ms` : undefined });
      const search = parameters.map(([key, value]) => `${key}=${encodeURIComponent(value)}`).join("&");
      const target = `${url}/api/${route}/${encodeURIComponent(name)}${search && "?"}${search}`;
      if (signal?.aborted) throw this.#error("the operation was aborted", { cause: signal.reason });

      let error;
      let delay = backoffMs(attempt);
      if (isHeld) this.#deadline = Infinity;
      const response = await this.#fetch(target, init).catch((cause) => ({ cause }));
      if (isHeld) this.#deadline = performance.now() + this.#timeout;
      if ("cause" in response) {
        const reason = response.cause?.cause?.message || response.cause?.message || response.cause;
        if (isRefusal(response.cause)) throw this.#error(`cannot connect to ${url}: ${reason}`, response);
        this.#maybeStored = true;
        error = this.#error(`no response from ${url}: ${reason}`, response);
      } else {
        const { status } = response;
        this.#maybeStored ||= response.headers.has("sprag-message-id") || (status >= 500 && status !== 507);
        this.#reportRepeat(response.headers);
        if (status >= 200 && status < 300) return response;
        if (status === 304 && init.headers.has("if-none-match")) return response;
        const problem = parseObject(response);
        const details = { httpStatus: status, code: problem.code, messageIds: this.messageIds };
        if (status === 422 && typeof problem.kind === "string") throw new CallFailed(problem, details);
        error = this.#error(`${url} responded with ${status}${problem.detail ? `: ${problem.detail}` : ""}`, details);
        if (!RETRIED_STATUSES.includes(status) && problem.code !== KEY_IN_USE) throw error;
        delay += retryAfterMs(response.headers);
      }
      if (performance.now() + delay >= this.#deadline) throw error;
      await sleep(delay, signal);
    }
  }

  /** Separates two waits, because a host that is stopping ends each one immediately. */
  pause() {
    return sleep(Math.max(0, Math.min(100, this.waitUntil - performance.now())), this.#options.signal);
  }

  /** The error for a 2xx response that does not have the API's form. @param {HttpResponse} response */
  unexpected({ status }) {
    this.#maybeStored = true;
    return this.#error(`${this.#connection.url} did not respond like a Sprag host`, { httpStatus: status });
  }

  /** @param {Headers} headers */
  #reportRepeat(headers) {
    if (this.#hasReportedRepeat || !headers.has("sprag-repeated")) return;
    this.#hasReportedRepeat = true;
    const differs = headers.get("sprag-body-differs");
    this.#options.onRepeat?.({ bodyDiffers: differs === null ? undefined : differs === "true" });
  }

  /** @param {string} message @param {ErrorDetails} details */
  #error(message, details) {
    const { messageIds } = this;
    const type = this.#maybeStored && messageIds.length > 0 ? OutcomeUnknown : SpragError;
    return new type(message, { ...details, messageIds });
  }

  /** Reads the whole body, so that a truncated response is retried. @param {string} url @param {RequestInit} init */
  async #fetch(url, init) {
    const { fetch } = this.#connection;
    const { signal } = this.#options;
    const controller = new AbortController();
    const abort = () => controller.abort(signal?.reason);
    const limit = Math.max(0, Math.min(MAX_ATTEMPT_MS, this.#deadline - performance.now()));
    const timer = setTimeout(() => controller.abort(new DOMException("timed out", "TimeoutError")), limit);
    signal?.addEventListener("abort", abort);
    try {
      const response = await fetch(url, { ...init, signal: controller.signal });
      return { status: response.status, headers: response.headers, body: new Uint8Array(await response.arrayBuffer()) };
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }
}

/** @param {string} name @param {unknown} ms */
export function checkDuration(name, ms) {
  if (typeof ms !== "number" || !(ms > 0)) throw new TypeError(`${name} must be a positive number of milliseconds`);
  return ms;
}

/** @param {number} attempt Counts from 0. */
export function backoffMs(attempt) {
  return Math.min(MAX_BACKOFF_MS, 100 * 2 ** attempt) * (0.5 + Math.random() / 2);
}

/** Whether the connection failed before the request was sent, and would fail again. @param {any} error */
function isRefusal(error) {
  const { code, proxyStatus } = error?.cause ?? error ?? {};
  return CERTIFICATE_ERROR.test(code ?? "") || (proxyStatus < 500 && proxyStatus !== 408 && proxyStatus !== 429);
}

/** The body's members, or none if it is not JSON, as in a proxy's error page. @param {HttpResponse} response */
export function parseObject({ body }) {
  try {
    return JSON.parse(new TextDecoder().decode(body)) ?? {};
  } catch {
    return {};
  }
}

/** @param {Fields} fields */
function present(fields) {
  return /** @type {[string, string][]} */ (Object.entries(fields).filter(([, value]) => value != null));
}

/** @param {Headers} headers */
function retryAfterMs(headers) {
  const value = headers.get("retry-after") ?? "";
  return Math.max(0, /^\d+$/.test(value) ? Number(value) * 1000 : Date.parse(value) - Date.now()) || 0;
}

/** Returns early when the signal aborts. @param {number} ms @param {AbortSignal} [signal] @returns {Promise<void>} */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, signal?.aborted ? 0 : Math.min(ms, MAX_SLEEP_MS));
    signal?.addEventListener("abort", wake);
  });
}
