// The application's side of a worker: starts the lease's thread, runs the jobs that it offers, and times a stop.

import { Worker } from "node:worker_threads";
import { ERASURE_TYPE, eraseMarkers } from "./erase.js";
import { readEvent } from "./event.js";
import { handleEvent } from "./handle.js";
import { now, takeTicket } from "./handover.js";
import { errorResult, messageOf, refusedResult, wait } from "./results.js";
import { THREAD_ENTRY } from "./thread-entry.js";
import { traceJob } from "./trace.js";

/** @import { Database } from "./database.js" */
/** @import { Cancellation, FromThread, JobOffer, ThreadData, ToThread } from "./handover.js" */
/** @import * as api from "./index.js" */
/** @import { Limits } from "./limits.js" */
/** @import { JobResult } from "./results.js" */
/** @import { Settings } from "./run-options.js" */
/** @typedef {{ controller: AbortController, deadline: number, description: string }} RunningJob */

/** How long a stop waits for the jobs that it has cancelled. */
const CANCELLATION_TIME = 5000;
const REASONS = {
  timeout: "the job has reached its time limit",
  done: "the host no longer wants this run",
  stop: "the worker is stopping",
};

export const NOT_RUNNING = { healthy: false, stalled: false, reason: "the worker is not running" };

/** @param {ThreadData} workerData */
function startThread(workerData) {
  // The thread would otherwise run the application's preloaded modules again, such as a metrics server.
  const env = { ...process.env, NODE_OPTIONS: "" };
  return new Worker(THREAD_ENTRY, { eval: typeof THREAD_ENTRY === "string", workerData, env, execArgv: [] });
}

export class Runner {
  #handlers;
  #databases;
  #settings;
  #thread;
  /** @type {Limits | undefined} */
  #limits;
  /** @type {Map<string, RunningJob>} */
  #jobs = new Map();
  /** @type {string | undefined} */
  #connectionProblem = "the worker has not connected yet";
  #isStopping = false;
  /** @type {NodeJS.Timeout | undefined} */
  #stopTimer;
  /** @type {(crash: Error | undefined) => void} */
  #resolveEnded = () => {};
  /** @type {Promise<Error | undefined>} Resolves when the stop is over, or with an error if the thread crashes. */
  ended = new Promise((resolve) => (this.#resolveEnded = resolve));
  hasEnded = false;

  /**
   * @param {api.Handlers} handlers @param {string[]} types @param {Database[] | undefined} databases
   * @param {Settings} settings
   */
  constructor(handlers, types, databases, settings) {
    const { target, name, concurrency } = settings;
    this.#handlers = handlers;
    this.#databases = databases;
    this.#settings = settings;
    this.#thread = startThread({ target, name, types, concurrency });
    this.#thread.on("message", (message) => this.#receive(message));
    this.#thread.on("error", (cause) => {
      const crash = new Error(`the thread that keeps the worker's lease has failed: ${messageOf(cause)}`, { cause });
      if (this.hasEnded) settings.log(crash.message);
      this.#isStopping = true;
      this.#end(crash);
      for (const job of this.#jobs.values()) this.#cancel(job, "stop");
    });
    this.#thread.on("exit", () => this.#end(undefined));
  }

  stop() {
    if (this.#isStopping || this.hasEnded) return;
    this.#isStopping = true;
    this.#post({ type: "stop" });
    this.#stopTimer = setTimeout(() => this.#cancelAll(), this.#settings.stopTimeout);
    this.#settings.log(`stopping; running jobs: ${this.#jobs.size}`);
  }

  /** @returns {api.Health} */
  health() {
    const limit = now() - this.#settings.unhealthyAfter;
    const stalled = [...this.#jobs.values()].find((job) => job.deadline <= limit);
    if (stalled) return { healthy: false, stalled: true, reason: `${stalled.description} ignores its time limit` };
    if (this.hasEnded) return { ...NOT_RUNNING };
    if (this.#connectionProblem) return { healthy: false, stalled: false, reason: this.#connectionProblem };
    return { healthy: true, stalled: false };
  }

  /** @param {ToThread} message */
  #post(message) {
    this.#thread.postMessage(message);
  }

  /** @param {FromThread} message */
  #receive(message) {
    if (message.type === "offer") {
      void this.#accept(message.job);
    } else if (message.type === "cancel") {
      const job = this.#jobs.get(message.run);
      if (job) this.#cancel(job, message.why);
    } else if (message.type === "limits") {
      this.#limits = message.limits;
    } else if (message.type === "connection") {
      this.#connectionProblem = message.problem;
    } else {
      this.#settings.log(message.line);
    }
  }

  /** @param {JobOffer} offer */
  async #accept(offer) {
    if (!takeTicket(offer.ticket)) return;
    let result;
    try {
      result = this.#isStopping ? errorResult(wait(REASONS.stop)) : await this.#runJob(offer);
    } catch (error) {
      // Every job needs a result, even if its event is unreadable or its effects exceed the longest string.
      result = refusedResult("exception", `the worker cannot read the event or write its result: ${messageOf(error)}`);
    }
    this.#jobs.delete(offer.run);
    this.#post({ type: "result", run: offer.run, result });
  }

  /** @param {JobOffer} offer @returns {Promise<JobResult>} */
  #runJob({ run: id, aliases, event: json, keepSince, deadline }) {
    const controller = new AbortController();
    if (aliases[0] === ERASURE_TYPE) {
      this.#jobs.set(id, { controller, deadline, description: "the erasure of markers" });
      return eraseMarkers(this.#databases, JSON.parse(json).data);
    }
    const event = readEvent(json);
    const description = `the job of message ${JSON.stringify(event.attributes.id)}`;
    this.#jobs.set(id, { controller, deadline, description });
    const { log } = this.#settings;
    const run = { id, event, aliases, signal: controller.signal, keepSince, getLimits: () => this.#limits, log };
    return traceJob(event, () => handleEvent(this.#handlers, run));
  }

  /** @param {RunningJob} job @param {Cancellation} why */
  #cancel({ controller, description }, why) {
    if (controller.signal.aborted) return;
    controller.abort(new DOMException(REASONS[why], why === "timeout" ? "TimeoutError" : "AbortError"));
    this.#settings.log(`cancelled ${description}: ${REASONS[why]}`);
  }

  #cancelAll() {
    this.#post({ type: "cancelled-all" });
    this.#stopTimer = setTimeout(() => this.#abandon(), CANCELLATION_TIME);
    for (const job of this.#jobs.values()) this.#cancel(job, "stop");
  }

  /** The thread keeps the remaining jobs' lease and delivers their results, but only while the process lives on. */
  #abandon() {
    this.#thread.unref();
    this.#end(undefined);
    this.#settings.log("stopped before a host had all results; if the process ends now, those jobs will run again");
  }

  /** @param {Error | undefined} crash */
  #end(crash) {
    clearTimeout(this.#stopTimer);
    this.hasEnded = true;
    this.#resolveEnded(crash);
  }
}
