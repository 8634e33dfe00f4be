// Finds out whether the function depends on a receive that has lost a race, before that receive takes a signal.
//
// Closures hide what a lock or a queue waits for, so the loser runs to its end with placeholder outcomes. It is needed
// if the function's own code then continues. No step runs, and the host discards the instance.

import { failed } from "../../index.js";
import { AWAITED, BACKGROUND } from "./attention.js";
import { levelOf } from "./report.js";

/** @import { Operation, Variant } from "./operation.js" */
/** @import { Report } from "./report.js" */

/**
 * @typedef {"advanced" | "ended" | "guessed" | "rejected" | "endless"} Result The last three may be due to placeholders:
 *   the loser has ended without advancing the function, has passed it an error, or has not ended.
 */

/** After this many successes, as many failures follow. They end a loop that waits for a certain value. */
const MAX_OUTCOMES = 1000;
const RESULT = { tag: "returned", val: { body: new TextEncoder().encode("{}") } };
const FAILURE = { tag: "failed", val: { kind: "preview", text: "the preview has no more outcomes" } };
const UNDECIDED =
  "the workflow waits for a promise that only a race's loser can resolve, and it is unclear whether that loser is " +
  "the one that would take this signal; await the loser's own promise, or use the receive's timeout option";

export class Preview {
  #report;
  #signal;
  #hasEnded;
  #jobs;

  /**
   * @param {Report} report
   * @param {Variant} signal The outcome that the receive would get.
   * @param {() => boolean} hasEnded Whether the function has ended.
   */
  constructor(report, signal, hasEnded) {
    this.#report = report;
    this.#signal = signal;
    this.#hasEnded = hasEnded;
    this.#jobs = report.queues.findDependentJobs();
  }

  /**
   * Yields instructions in place of the host, and returns the notes that have the verdict.
   * @type {(receive: Operation, kind: "after-others" | "alone") => Generator<Variant, Variant[]>}
   */
  *run(receive, kind) {
    const open = [...this.#report.open.values()].filter((it) => it !== receive && it.subscribers.length > 0);
    // Nothing else could continue the function.
    if (open.length === 0) return [noteOf(receive, "background")];
    // The function may need several losers, as `onIdle()` does.
    const others = kind === "alone" ? [] : open.filter(({ attention }) => attention === "contingent");
    const isStalled = others.length === open.length;
    const mayHoldSlot = levelOf(receive) >= BACKGROUND;
    const timers = kind === "alone" ? [] : open.filter((it) => it.attention === "idle" && isSleep(it));
    if (["advanced", "rejected"].includes(yield* this.#continue([...others, ...timers]))) return [];
    const result = yield* this.#continue([receive]);
    if (result === "advanced") return [noteOf(receive, "background")];
    if ((result !== "ended" && isStalled) || (result === "endless" && mayHoldSlot)) {
      // A job waits for a slot, and no other loser can hold it.
      if (kind === "after-others" && others.length === 0) return [noteOf(receive, "background")];
      throw failed("workflow-invalid", UNDECIDED);
    }
    return [receive, ...others].map((operation) => noteOf(operation, "idle"));
  }

  /**
   * Ends the operations, and those that follow them, until the function advances.
   * @type {(operations: Operation[]) => Generator<Variant, Result>}
   */
  *#continue(operations) {
    const report = this.#report;
    const queue = new Set(operations);
    let count = 0;
    for (const operation of queue) {
      if (operation.subscribers.length === 0) continue;
      if (++count > 2 * MAX_OUTCOMES) return "endless";
      const unused = [...report.open.values()].filter(({ subscribers }) => subscribers.length === 0);
      const outcome = count > MAX_OUTCOMES ? FAILURE : this.#successOf(operation);
      yield { tag: "resume", val: { id: operation.id, outcome } };
      const following = [...report.findUnsent(), ...unused].filter(({ subscribers }) => subscribers.length > 0);
      report.commands = [];
      if (count > 1 && this.#jobs.some((job) => job.isRejected)) return "rejected";
      if (this.#hasEnded() || this.#jobs.some((job) => job.isSettled)) return "advanced";
      if (following.some((next) => levelOf(next) === AWAITED)) return "advanced";
      following.forEach((next) => queue.add(next));
    }
    return queue.size > operations.length ? "guessed" : "ended";
  }

  /** @type {(operation: Operation) => Variant} */
  #successOf(operation) {
    if (operation.definition.isReceive) return this.#signal;
    return isSleep(operation) ? { tag: "elapsed" } : RESULT;
  }
}

/** @type {(operation: Operation) => boolean} */
const isSleep = ({ definition }) => definition.describe().tag === "sleep";

/** @type {(operation: Operation, attention: string) => Variant} */
function noteOf({ id }, attention) {
  return { tag: "attention", val: [id, attention] };
}
