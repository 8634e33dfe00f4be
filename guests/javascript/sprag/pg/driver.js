// The state that all connections share during one run or step.

import { failed, log } from "../index.js";
import { currentSqlScope } from "../sql-scope.js";
import { errorFields, queryText } from "./host.js";
import { Journal, Transaction } from "./journal.js";
import { Statement } from "./statement.js";
import { Turns } from "./turns.js";

/** @import { Parameter, Rows } from "./host.js" */

export class Driver {
  turns = new Turns();
  /** @type {{ forgetBorrowers(): void }[]} The pools that the run has used. */
  pools = [];
  #journal = new Journal();
  /** @type {Transaction[]} */
  #open = [];
  /** @type {Error | undefined} Fails the run, even if the handler catches it. */
  #failure;

  /** Undefined outside a run or a step. */
  static find() {
    const scope = currentSqlScope();
    return scope && (scope.driver ??= new Driver());
  }

  static current() {
    const driver = Driver.find();
    if (driver) return driver;
    // In a workflow's function, this makes the host fail the run as `needs-step`.
    queryText("SELECT 1");
    throw new Error("pg can run statements only while a handler or a step is running; is an await missing?");
  }

  begin() {
    const transaction = new Transaction();
    this.#open.push(transaction);
    return transaction;
  }

  /** @type {(transaction: Transaction, commits: boolean) => void} */
  end(transaction, commits) {
    transaction.isOpen = false;
    this.#open.splice(this.#open.indexOf(transaction), 1);
    this.turns.release(transaction);
    this.#guard(() => {
      if (!commits) this.#journal.rollBack(transaction, 0);
      this.#journal.compact();
    });
  }

  /**
   * Rolls back where no caller can receive an error. `finish` reports it.
   * @param {Transaction} transaction
   */
  abandon(transaction) {
    try {
      this.end(transaction, false);
    } catch (error) {
      this.#failure ??= /** @type {Error} */ (error);
    }
  }

  /** @type {(transaction: Transaction, name: string) => void} */
  addSavepoint(transaction, name) {
    const { settings, isReadOnly } = transaction;
    transaction.savepoints.push({ name, position: this.#journal.position, settings, isReadOnly });
  }

  /** @type {(transaction: Transaction, index: number) => void} */
  releaseSavepoint(transaction, index) {
    transaction.savepoints.length = index;
    this.#guard(() => this.#journal.compact());
  }

  /** @type {(transaction: Transaction, index: number) => void} */
  rollBackToSavepoint(transaction, index) {
    const { position, settings, isReadOnly } = transaction.savepoints[index];
    this.#guard(() => this.#journal.rollBack(transaction, position));
    this.releaseSavepoint(transaction, index + 1);
    Object.assign(transaction, { settings, isReadOnly, isFailed: false });
  }

  /** @type {(owner: Transaction | undefined, statement: Statement, parameters: Parameter[]) => Rows} */
  query(owner, statement, parameters) {
    const call = () => queryText(statement.text, parameters);
    return this.#execute(owner, statement, call, statement.findSettings(parameters));
  }

  /**
   * Runs a statement of the SDK's `sql`, which is synchronous and cannot wait for its turn.
   * @type {<T>(text: string, call: () => T) => T}
   */
  queryNow(text, call) {
    const statement = new Statement(text);
    if (!this.#journal.isEmpty && ["savepoint", "release", "rollback"].includes(statement.keyword ?? "")) {
      throw failed("sql-refused", "the SDK's sql cannot use savepoints while a transaction of pg is open");
    }
    this.turns.overtake(undefined, statement);
    return this.#execute(undefined, statement, call, []);
  }

  /** Rolls back the open transactions. Returns an error if the run must not commit. */
  finish() {
    this.pools.forEach((pool) => pool.forgetBorrowers());
    if (this.turns.takeWaiters().some(({ owner, statement }) => !owner && statement.mayWrite)) {
      const text = "the handler ended while a write was waiting for an open transaction; is an await missing?";
      this.#failure ??= failed("sql-overlap", text);
    }
    while (this.#open.length > 0) {
      const transaction = this.#open[this.#open.length - 1];
      if (this.#journal.hasWrites(transaction)) {
        log.warn("a transaction was still open at the end of the run or step, so its writes were rolled back");
      }
      this.abandon(transaction);
    }
    return this.#failure;
  }

  /** @type {(owner: Transaction | undefined, statement: Statement, call: () => unknown, settings: string[]) => any} */
  #execute(owner, statement, call, settings) {
    const execute = () => this.#journal.execute(owner, statement, call, settings);
    const { result, error } = this.#guard(() => this.turns.run(owner, statement, execute));
    if (error) throw error;
    return result;
  }

  /** @type {<T>(action: () => T) => T} */
  #guard(action) {
    if (this.#failure) throw this.#failure;
    try {
      return action();
    } catch (/** @type {any} */ error) {
      const fields = errorFields(error);
      this.#failure = fields ? failed(`sql-${error.payload.error.tag}`, fields.message) : error;
      throw this.#failure;
    }
  }
}
