// Runs a statement with its connection's settings, and checks deferred constraints.

import { listDeferredConstraints } from "./catalog.js";
import { queryText, toParameter } from "./host.js";
import { Settings, assign } from "./settings.js";

/** @import { Assignment } from "./assignments.js" */
/** @import { Schema } from "./catalog.js" */
/** @import { Parameter } from "./host.js" */
/** @import { Values } from "./settings.js" */
/** @import { Statement } from "./statement.js" */
/** @import { Transaction } from "./transaction.js" */

/**
 * @typedef {object} Outcome
 * @property {any} [result]
 * @property {unknown} [error]
 *
 * @typedef {object} Request
 * @property {Statement} statement
 * @property {string} text With the host's directives.
 * @property {Parameter[]} [values]
 * @property {() => unknown} call
 * @property {Assignment[]} assignments
 * @property {boolean} [isFromSdk] Its settings last for the SDK's following statements.
 */

/** @type {(call: () => unknown) => Outcome} */
function attempt(call) {
  try {
    return { result: call() };
  } catch (error) {
    return { error };
  }
}

export class Executor {
  #schema;
  /** Whether a function may have changed a setting since the last reset. */
  #needsReset = false;
  /** @type {string | null | undefined} */
  #deferredConstraints;

  /** @param {Schema} schema */
  constructor(schema) {
    this.#schema = schema;
    this.settings = new Settings(schema.isEmbedded ?? false);
  }

  /**
   * Call before `execute`, and before creating a savepoint for it. `isIdle` means that the driver has no savepoint.
   * @type {(request: Request, isIdle: boolean) => void}
   */
  prepare({ isFromSdk }, isIdle) {
    if (this.#needsReset && isIdle) this.settings.reset();
    this.#needsReset = Boolean(this.#schema.setters) && !(isFromSdk && isIdle);
  }

  /**
   * Only a statement with an owner can have assignments.
   * @type {(owner: Transaction | undefined, settings: Values, request: Pick<Request, "call" | "assignments">)
   *   => Outcome}
   */
  execute(owner, settings, { call, assignments }) {
    let previous;
    try {
      this.settings.apply(settings);
      if (assignments.length > 0) previous = this.settings.read(assignments.map(({ name }) => name));
    } catch (error) {
      return { error };
    }
    const outcome = attempt(call);
    if (owner && previous && !outcome.error) this.#recordAssignments(owner, assignments, previous);
    return outcome;
  }

  /**
   * Runs the checks and triggers that a real commit of these statements would, and returns their error.
   * @type {(owner: Transaction, statements: Statement[]) => unknown}
   */
  checkDeferred(owner, statements) {
    if (!statements.some((statement) => statement.keyword === "set" || statement.mayWrite)) return undefined;
    this.settings.apply(owner.settings.current);
    const { error } = attempt(() => queryText("SET CONSTRAINTS ALL IMMEDIATE"));
    if (error) return error;
    if (this.#deferredConstraints === undefined) this.#deferredConstraints = listDeferredConstraints();
    if (this.#deferredConstraints) queryText(`SET CONSTRAINTS ${this.#deferredConstraints} DEFERRED`);
    return undefined;
  }

  /** @type {(owner: Transaction, assignments: Assignment[], previous: (string | undefined)[]) => void} */
  #recordAssignments(owner, assignments, previous) {
    const values = this.settings.read(assignments.map(({ name }) => name));
    for (const [index, { name, isLocal, isUncertain }] of assignments.entries()) {
      if (isUncertain && values[index] === previous[index]) continue;
      owner.settings = assign(owner.settings, name, values[index], isLocal);
      // The host clears its connection for the next run only if it has seen a change.
      if (isUncertain && !isLocal) queryText("SELECT set_config($1, $2, true)", [name, values[index]].map(toParameter));
    }
    this.settings.applied = owner.settings.current;
  }
}
