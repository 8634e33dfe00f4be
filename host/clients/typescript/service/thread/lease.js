// Keeps a worker connected: renews its lease, passes frames to its jobs, and reconnects.

import { randomBytes } from "node:crypto";
import { rawMember } from "../raw-json.js";
import { Connection } from "./connection.js";
import { PROTOCOL, findFrameProblem, writeFittingResult } from "./frames.js";
import { Jobs } from "./jobs.js";

/** @import { FromThread, ThreadData, ToThread } from "../handover.js" */
/** @import { Welcome } from "./frames.js" */

const MAX_HELLO_INTERVAL = 2000;
const MIN_BACKOFF = 100;
const MAX_BACKOFF = 1000;

export class Lease {
  #data;
  #post;
  #end;
  #jobs;
  #worker = randomBytes(12).toString("base64url");
  #connectionNumber = 0;
  /** There is at most one, so no frame of an earlier connection follows a `hello`. @type {Connection | undefined} */
  #connection;
  /** The latest on this connection. @type {Welcome | undefined} */
  #welcome;
  #helloInterval = MAX_HELLO_INTERVAL;
  /** @type {NodeJS.Timeout | undefined} */
  #helloTimer;
  /** The attempts that have failed since a connection last lasted beyond its first `welcome`. */
  #failures = 0;
  /** The problems of those attempts. @type {Set<string>} */
  #loggedProblems = new Set();
  #isConnectionLogged = false;

  /** @param {ThreadData} data @param {(message: FromThread) => void} post @param {() => void} end */
  constructor(data, post, end) {
    this.#data = data;
    this.#post = post;
    this.#end = end;
    this.#jobs = new Jobs(data.concurrency, post, (run, result) => {
      if (this.#welcome) this.#connection?.send(writeFittingResult(run, result, this.#welcome));
    });
    this.#connect();
  }

  /** @param {ToThread} message */
  receive(message) {
    if (message.type === "result") {
      this.#jobs.finish(message.run, message.result);
    } else if (message.type === "cancelled-all") {
      this.#jobs.markCancelled();
    } else {
      this.#jobs.concurrency = 0;
      this.#sendHello();
      this.#closeIfStopped();
    }
  }

  get #hasStopped() {
    return this.#jobs.concurrency === 0 && this.#jobs.list().length === 0;
  }

  #closeIfStopped() {
    if (!this.#hasStopped) return;
    if (this.#connection) this.#connection.close();
    else this.#end();
  }

  #connect() {
    this.#connectionNumber++;
    this.#connection = new Connection(this.#data.target, {
      opened: () => {
        this.#sendHello();
        this.#scheduleHellos();
      },
      received: (frame, json) => this.#handleFrame(frame, json),
      closed: (problem) => this.#reconnect(problem),
    });
  }

  /** @param {string} problem */
  #reconnect(problem) {
    clearInterval(this.#helloTimer);
    this.#connection = this.#welcome = undefined;
    if (this.#hasStopped) return this.#end();

    const reason = `not connected to ${this.#data.target.url}: ${problem}`;
    this.#post({ type: "connection", problem: reason });
    if (!this.#loggedProblems.has(problem)) {
      this.#loggedProblems.add(problem);
      this.#isConnectionLogged = false;
      this.#post({ type: "log", line: `${reason}; trying again` });
    }
    const ceiling = Math.min(MAX_BACKOFF, MIN_BACKOFF * 2 ** ++this.#failures);
    setTimeout(() => this.#connect(), MIN_BACKOFF + Math.random() * (ceiling - MIN_BACKOFF));
  }

  #scheduleHellos() {
    clearInterval(this.#helloTimer);
    this.#helloTimer = setInterval(() => this.#sendHello(), this.#helloInterval);
  }

  #sendHello() {
    const hello = {
      frame: "hello",
      protocol: PROTOCOL,
      worker: this.#worker,
      connection: this.#connectionNumber,
      name: this.#data.name,
      types: this.#data.types,
      concurrency: this.#jobs.concurrency,
      jobs: this.#jobs.list(),
    };
    this.#connection?.send(JSON.stringify(hello));
  }

  /** @param {any} frame @param {string} json */
  #handleFrame(frame, json) {
    const problem = findFrameProblem(frame);
    if (problem) {
      this.#connection?.drop(problem);
    } else if (frame.frame === "welcome") {
      this.#handleWelcome(frame);
    } else if (frame.frame === "run") {
      this.#jobs.offer(frame, /** @type {string} */ (rawMember(json, "event")));
    } else if (frame.frame === "done") {
      this.#jobs.release(frame.run);
      this.#closeIfStopped();
    }
  }

  /** @param {Welcome} welcome */
  #handleWelcome(welcome) {
    const isFirst = this.#welcome === undefined;
    const haveLimitsChanged =
      welcome.destinations !== undefined ||
      welcome.max_messages !== this.#welcome?.max_messages ||
      welcome.max_result_bytes !== this.#welcome.max_result_bytes;
    // The host sends its destinations only at first and after a change.
    this.#welcome = { ...welcome, destinations: welcome.destinations ?? this.#welcome?.destinations };
    if (haveLimitsChanged) this.#post({ type: "limits", limits: this.#welcome });
    const interval = Math.min(MAX_HELLO_INTERVAL, welcome.lease_ms / 3);
    if (interval !== this.#helloInterval) {
      this.#helloInterval = interval;
      this.#scheduleHellos();
    }
    if (isFirst) {
      this.#post({ type: "connection", problem: undefined });
      this.#jobs.resendResults();
    } else {
      this.#failures = 0;
      this.#loggedProblems.clear();
    }
    if (!this.#isConnectionLogged) this.#post({ type: "log", line: `connected to ${this.#data.target.url}` });
    this.#isConnectionLogged = true;
  }
}
