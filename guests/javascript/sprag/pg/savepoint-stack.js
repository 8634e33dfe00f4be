// Runs the statements of the one open transaction. The host keeps a database savepoint for each of its levels.

import { Executor } from "./executor.js";
import { queryInTransaction, rollBackTo } from "./host.js";

/** @import { Schema } from "./catalog.js" */
/** @import { Outcome, Request } from "./executor.js" */
/** @import { Values } from "./settings.js" */
/** @import { Statement } from "./statement.js" */
/** @import { Transaction } from "./transaction.js" */

/** @type {(transaction: Transaction) => number} */
const countLevels = (transaction) => transaction.savepoints.length + 1;

/** If a method throws, the database no longer matches the stack, and the run must fail. */
export class SavepointStack {
  /** @type {Values[]} For each level that has had a statement, the settings that a rollback to it restores. */
  #levels = [];
  /** @type {Transaction | undefined} */
  #owner;
  /** @type {Statement[]} Those of the owner. */
  #statements = [];
  #executor;

  /** @param {Schema} schema */
  constructor(schema) {
    this.schema = schema;
    this.#executor = new Executor(schema);
  }

  /** @type {(owner: Transaction | undefined, settings: Values, request: Request) => Outcome} */
  execute(owner, settings, request) {
    this.#executor.prepare(request, this.#levels.length === 0);
    if (!owner) return this.#executor.execute(owner, settings, request);
    this.#owner = owner;
    this.#statements.push(request.statement);
    const call = () => this.#send(request, countLevels(owner));
    return this.#executor.execute(owner, settings, { call, assignments: request.assignments });
  }

  /** @type {(owner: Transaction) => unknown} Returns the error of a deferred constraint. */
  checkDeferred(owner) {
    return this.#executor.checkDeferred(owner, this.#statements);
  }

  /** @param {number} level 0 for the transaction's start, and 1 for its first savepoint. */
  rollBack(level) {
    if (level >= this.#levels.length) return;
    rollBackTo(level);
    this.#levels.length = level + 1;
    this.#executor.settings.applied = this.#levels[level];
  }

  /** Forgets the levels that have ended. */
  compact() {
    const open = this.#owner?.isOpen ? countLevels(this.#owner) : 0;
    if (open < this.#levels.length) this.#levels.length = open;
    if (open === 0) this.#statements = [];
  }

  /** @type {(request: Request, depth: number) => unknown} */
  #send({ text, values = [] }, depth) {
    const kept = this.#levels.length;
    while (this.#levels.length < depth) this.#levels.push(this.#executor.settings.applied);
    return queryInTransaction(text, values, kept, depth);
  }
}
