// Maps the one open transaction and its savepoints to savepoints in the run's transaction.
//
// A database savepoint is created only when a statement needs it, so consecutive savepoints share one.

import { Executor } from "./executor.js";
import { queryText } from "./host.js";

/** @import { Schema } from "./catalog.js" */
/** @import { Outcome, Request } from "./executor.js" */
/** @import { Values } from "./settings.js" */
/** @import { Statement } from "./statement.js" */
/** @import { Transaction } from "./transaction.js" */

/** If a method throws, the database no longer matches the stack, and the run must fail. */
export class SavepointStack {
  /** The id of the next database savepoint. */
  position = 0;
  /** @type {{ id: number, settings: Values }[]} */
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

  get isEmpty() {
    return this.#levels.length === 0;
  }

  /** @type {(owner: Transaction | undefined, settings: Values, request: Request) => Outcome} */
  execute(owner, settings, request) {
    this.#executor.prepare(request, this.isEmpty);
    if (owner) {
      this.#owner = owner;
      this.#statements.push(request.statement);
      if (this.#levels.length === this.#countOuterLevels(owner)) this.#addLevel();
    }
    return this.#executor.execute(owner, settings, request, owner !== undefined);
  }

  /** @type {(owner: Transaction) => unknown} Returns the error of a deferred constraint. */
  checkDeferred(owner) {
    return this.#executor.checkDeferred(owner, this.#statements);
  }

  /**
   * Undoes the statements from this position on.
   * @type {(owner: Transaction, position: number) => void}
   */
  rollBack(_owner, position) {
    const index = this.#levels.findIndex(({ id }) => id >= position);
    if (index < 0) return;
    const { id, settings } = this.#levels[index];
    queryText(`ROLLBACK TO SAVEPOINT sprag_driver_${id}`);
    this.#levels.length = index + 1;
    this.#executor.settings.applied = settings;
  }

  /** Releases the database savepoints that no rollback needs any more. */
  compact() {
    const needed = this.#owner?.isOpen ? this.#countOuterLevels(this.#owner) + 1 : 0;
    const [released] = this.#levels.splice(needed);
    if (released) queryText(`RELEASE SAVEPOINT sprag_driver_${released.id}`);
    if (needed === 0) this.#statements = [];
  }

  /**
   * The number of levels that a rollback to the transaction's latest savepoint, or else to its start, would keep.
   * @param {Transaction} owner
   */
  #countOuterLevels(owner) {
    const position = owner.savepoints.at(-1)?.position ?? 0;
    return this.#levels.findLastIndex(({ id }) => id < position) + 1;
  }

  #addLevel() {
    const id = this.position++;
    queryText(`SAVEPOINT sprag_driver_${id}`);
    this.#levels.push({ id, settings: this.#executor.settings.applied });
  }
}
