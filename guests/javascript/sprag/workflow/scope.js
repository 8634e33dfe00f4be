// A scope, as far as the SDK knows it. The host decides what is cancelled and when.

import { Cancelled, TimedOut } from "./errors.js";

/** @import { Completion, Variant } from "./results.js" */
/** @typedef {{ timeout?: bigint, cancellable: boolean }} ScopeOptions */

export class Scope {
  /** @type {Completion | undefined} How its body has ended. */
  body;
  /** @type {{ error: unknown } | undefined} The first failure of a shielded operation or a scope after `body`. */
  lateFailure;
  #hasEnded = false;

  /**
   * @param {number} id
   * @param {Scope | undefined} parent
   * @param {ScopeOptions} options
   */
  constructor(id, parent, { timeout, cancellable }) {
    this.id = id;
    this.timeout = timeout;
    /** @type {boolean} Whether the end of the workflow's function cancels it. */
    this.endsWithFunction = cancellable && (parent?.endsWithFunction ?? true);
  }

  /**
   * Returns whether the scope will fail with this error.
   * @param {unknown} error The error of a shielded operation, or of any scope, that was opened through this one.
   */
  noteMemberError(error) {
    if (this.body === undefined || this.#hasEnded || this.lateFailure) return false;
    if (error instanceof Cancelled || error instanceof TimedOut) return false;
    this.lateFailure = { error };
    return true;
  }

  /**
   * How the scope ends, once nothing in it is open.
   * @type {(outcome: Variant) => Completion}
   */
  conclude(outcome) {
    this.#hasEnded = true;
    const completion = this.lateFailure ?? this.body;
    if (!completion) throw new Error(`the host has ended scope ${this.id}, whose body is still running`);
    if (outcome.tag !== "elapsed" || !isCancelled(completion)) return completion;
    return { error: new TimedOut(`the scope timed out after ${this.timeout} ms`) };
  }
}

/** @type {(completion: Completion) => boolean} */
export const isCancelled = (completion) => "error" in completion && completion.error instanceof Cancelled;

/** @type {(completion: Completion) => boolean} */
export const hasFailed = (completion) => "error" in completion && !(completion.error instanceof Cancelled);
