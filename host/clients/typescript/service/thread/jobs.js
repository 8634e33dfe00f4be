// The jobs that a worker holds, each from its `run` frame until the `done` that follows its result.

import { MAX_TIMER_DELAY, createTicket, now, takeTicket } from "../handover.js";
import { errorResult, isFailure, wait } from "../results.js";

/** @import { Cancellation, FromThread } from "../handover.js" */
/** @import { JobResult } from "../results.js" */
/** @import { RunFrame } from "./frames.js" */
/** @typedef {{ ticket: Int32Array, timer: NodeJS.Timeout, cancellation?: Cancellation }} ActiveJob */

const WAIT_REASONS = {
  timeout: "the worker's event loop was blocked until the time limit, so the job did not start",
  done: "the host has cancelled the run",
  stop: "the worker is stopping",
  full: "the worker has no free slot",
};

/** @param {keyof typeof WAIT_REASONS} why */
const waitResult = (why) => errorResult(wait(WAIT_REASONS[why]));

/**
 * A cancelled job's success counts, but its error is no answer.
 * @type {(job: ActiveJob, result: JobResult) => JobResult}
 */
function applyCancellation({ cancellation }, result) {
  if (cancellation === undefined || !isFailure(result)) return result;
  if (cancellation === "timeout") return { ...result, cause: "timeout" };
  return { ...waitResult(cancellation), isRepeat: result.isRepeat };
}

export class Jobs {
  #post;
  #sendResult;
  /** The jobs that take a slot. @type {Map<string, ActiveJob>} */
  #active = new Map();
  /** @type {Map<string, JobResult>} */
  #results = new Map();

  /**
   * @param {number} concurrency
   * @param {(message: FromThread) => void} post
   * @param {(run: string, result: JobResult) => void} sendResult
   */
  constructor(concurrency, post, sendResult) {
    /** It is 0 during a stop. */
    this.concurrency = concurrency;
    this.#post = post;
    this.#sendResult = sendResult;
  }

  list() {
    return [...this.#active.keys(), ...this.#results.keys()];
  }

  /** @param {RunFrame} frame @param {string} event */
  offer({ run, types: aliases, time_ms: time, keep_since_ms: keepSince }, event) {
    if (this.#active.has(run) || this.#results.has(run)) return;
    if (this.#active.size >= this.concurrency) return this.#keep(run, waitResult(this.concurrency ? "full" : "stop"));
    // A host's time limit is at most an hour.
    const timer = setTimeout(() => this.#cancel(run, job, "timeout"), Math.min(time, MAX_TIMER_DELAY));
    const job = { ticket: createTicket(), timer };
    this.#active.set(run, job);
    this.#post({ type: "offer", job: { run, aliases, event, keepSince, deadline: now() + time, ticket: job.ticket } });
  }

  /** @param {string} run @param {JobResult} result */
  finish(run, result) {
    const job = /** @type {ActiveJob} */ (this.#active.get(run));
    clearTimeout(job.timer);
    this.#active.delete(run);
    this.#keep(run, applyCancellation(job, result));
  }

  /** Handles a `done` frame. @param {string} run */
  release(run) {
    const job = this.#active.get(run);
    if (job) this.#cancel(run, job, "done");
    else this.#results.delete(run);
  }

  resendResults() {
    for (const [run, result] of this.#results) this.#sendResult(run, result);
  }

  /** Notes that the application's thread has cancelled its jobs for a stop. */
  markCancelled() {
    for (const job of this.#active.values()) job.cancellation ??= "stop";
  }

  /** @param {string} run @param {JobResult} result */
  #keep(run, result) {
    this.#results.set(run, result);
    this.#sendResult(run, result);
  }

  /** @param {string} run @param {ActiveJob} job @param {Cancellation} why */
  #cancel(run, job, why) {
    if (takeTicket(job.ticket)) return this.finish(run, waitResult(why));
    job.cancellation ??= why;
    this.#post({ type: "cancel", run, why });
  }
}
