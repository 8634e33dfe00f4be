// What the application's thread, which runs the jobs, and the lease's thread share.

/** @import { Proxy } from "../proxy.js" */
/** @import { Limits } from "./limits.js" */
/** @import { JobResult } from "./results.js" */
/** @typedef {{ url: string, token: string | undefined, proxy: Proxy | undefined }} Target */
/** @typedef {{ target: Target, name: string, types: string[], concurrency: number }} ThreadData */
/** @typedef {"timeout" | "done" | "stop"} Cancellation */
/**
 * @typedef {object} JobOffer
 * @property {string} run
 * @property {string[]} aliases
 * @property {string} event The CloudEvent's JSON.
 * @property {number} deadline By the clock of `now`.
 * @property {number} [keepSince] The time from which markers must not be purged.
 * @property {Int32Array} ticket
 */
/**
 * @typedef {{ type: "offer", job: JobOffer }
 *   | { type: "cancel", run: string, why: Cancellation }
 *   | { type: "limits", limits: Limits }
 *   | { type: "connection", problem: string | undefined }
 *   | { type: "log", line: string }} FromThread
 */
/**
 * @typedef {{ type: "result", run: string, result: JobResult }
 *   | { type: "stop" }
 *   | { type: "cancelled-all" }} ToThread
 */

/** A timer with a longer delay fires at once. */
export const MAX_TIMER_DELAY = 2 ** 31 - 1;

/** Milliseconds on a monotonic clock that is the same in both threads. */
export const now = () => Number(process.hrtime.bigint()) / 1e6;

/**
 * While one job blocks the event loop, others cannot start. The application's thread takes a job's ticket to start the
 * job, and the lease's thread takes it to return the job to the host. Only one of them can.
 */
export const createTicket = () => new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));

/** @param {Int32Array} ticket */
export const takeTicket = (ticket) => Atomics.exchange(ticket, 0, 1) === 0;
