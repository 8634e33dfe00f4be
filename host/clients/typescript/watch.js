// Follows a query's answer with conditional long polls.

import { SpragError } from "./errors.js";
import { MAX_BACKOFF_MS, Operation, backoffMs, checkDuration, sleep } from "./operation.js";

/** @import { Watch } from "./index.js" */
/** @import { Connection, HttpRequest, HttpResponse } from "./operation.js" */

const DEFAULT_RETRY_FOR_MS = 300_000;

/**
 * @template T
 * @param {Connection} connection @param {string} endpoint @param {HttpRequest} request @param {Watch} options
 * @param {(response: HttpResponse) => T} convert
 * @returns {AsyncIterableIterator<T>}
 */
export function watchResponses(connection, endpoint, request, options, convert) {
  const { signal, timeout, traceparent } = options;
  const retryFor = checkDuration("retryFor", options.retryFor ?? DEFAULT_RETRY_FOR_MS);
  const controller = new AbortController();
  const abort = () => controller.abort(signal?.reason);
  const watcher = new Watcher(connection, endpoint, request, {
    signal: controller.signal,
    timeout,
    traceparent,
    retryFor,
  });
  let isClosed = false;

  async function* generate() {
    if (signal?.aborted) abort();
    signal?.addEventListener("abort", abort);
    try {
      for (;;) yield convert(await watcher.next());
    } catch (error) {
      // After `return`, the error is the abort that it caused.
      if (!isClosed) throw error;
    } finally {
      signal?.removeEventListener("abort", abort);
    }
  }

  const generator = generate();
  const finish = generator.return.bind(generator);
  // A generator queues `return` behind a pending `next`, which would hold its connection until the answer changes.
  generator.return = (value) => {
    isClosed = true;
    controller.abort();
    return finish(value);
  };
  return generator;
}

class Watcher {
  #connection;
  #endpoint;
  #request;
  #options;
  /** @type {string | undefined} */
  #etag;
  /** @type {HttpResponse | undefined} */
  #answer;
  #notBefore = 0;

  /**
   * @param {Connection} connection @param {string} endpoint @param {HttpRequest} request
   * @param {Pick<Watch, "signal" | "timeout" | "traceparent" | "retryFor">} options
   */
  constructor(connection, endpoint, request, options) {
    this.#connection = connection;
    this.#endpoint = endpoint;
    this.#request = request;
    this.#options = options;
  }

  /** Returns the first answer that differs from the last one. */
  async next() {
    let earlyResponses = 0;
    for (;;) {
      await sleep(Math.max(0, this.#notBefore - performance.now()), this.#options.signal);
      const started = performance.now();
      const response = await this.#poll();
      // Compares the content, because a proxy may change the ETag or ignore the condition.
      const hasChanged = response.status !== 304 && !(this.#answer && isSameAnswer(this.#answer, response));
      const wasHeld = performance.now() - started >= MAX_BACKOFF_MS;
      earlyResponses = hasChanged || wasHeld ? 0 : earlyResponses + 1;
      // Neither a host that does not wait nor a reply that always differs may cause a busy loop.
      this.#notBefore = started + backoffMs(earlyResponses);
      if (hasChanged) {
        this.#answer = { ...response, body: response.body.slice() };
        return response;
      }
    }
  }

  async #poll() {
    const longPoll = this.#etag !== undefined;
    const timeout = longPoll ? this.#options.retryFor : this.#options.timeout;
    const operation = new Operation(this.#connection, { ...this.#options, timeout }, []);
    const headers = { ...this.#request.headers, "if-none-match": this.#etag };
    const response = await operation.request("POST", "query", this.#endpoint, { ...this.#request, headers, longPoll });
    if (response.status === 304) return response;
    // A compressing proxy may remove the standard header.
    const etag = response.headers.get("sprag-etag");
    if (!etag) {
      const problem = "sent no Sprag-ETag; watch needs proxies that pass on Sprag-ETag and If-None-Match";
      throw new SpragError(`${this.#connection.url} ${problem}`, { httpStatus: response.status });
    }
    this.#etag = etag;
    return response;
  }
}

/** @param {HttpResponse} a @param {HttpResponse} b */
function isSameAnswer(a, b) {
  return (
    a.status === b.status &&
    ["sprag-reply-type", "content-type"].every((name) => a.headers.get(name) === b.headers.get(name)) &&
    a.body.length === b.body.length &&
    a.body.every((byte, index) => byte === b.body[index])
  );
}
