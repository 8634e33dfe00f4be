// One connection's transaction state, with the rules and errors of a PostgreSQL session.

import { checkModes } from "./control.js";
import { Driver } from "./driver.js";
import { sqlError } from "./host.js";

/** @import { Control } from "./control.js" */
/** @import { Parameter, Rows } from "./host.js" */
/** @import { Transaction } from "./journal.js" */
/** @import { Statement } from "./statement.js" */

const ABORTED = "current transaction is aborted, commands ignored until end of transaction block";

export class Session {
  /** @type {Transaction | undefined} */
  #latest;
  /** Whether the transaction only groups the statements of one query text. */
  #isImplicit = false;

  /** The end of a run closes it too. */
  get #transaction() {
    return this.#latest?.isOpen ? this.#latest : undefined;
  }

  beginImplicit() {
    if (this.#transaction) return;
    this.#latest = Driver.current().begin();
    this.#isImplicit = true;
  }

  commitImplicit() {
    if (this.#transaction && this.#isImplicit) Driver.current().end(this.#transaction, true);
  }

  /** As in the protocol's ReadyForQuery message. */
  get status() {
    if (!this.#transaction) return "I";
    return this.#transaction.isFailed ? "E" : "T";
  }

  /** Call after any error. */
  abort() {
    if (!this.#transaction) return;
    this.#transaction.isFailed = true;
    if (this.#isImplicit) Driver.current().abandon(this.#transaction);
  }

  /** @param {() => void} resume */
  close(resume) {
    Driver.find()?.turns.cancel(resume);
    if (this.#transaction) Driver.find()?.abandon(this.#transaction);
  }

  /**
   * Returns undefined if the statement must wait. Repeat the call when `resume` is called.
   * @type {(statement: Statement, parameters: Parameter[], resume: () => void) => Rows | undefined}
   */
  query(statement, parameters, resume) {
    const driver = Driver.current();
    const transaction = this.#transaction;
    if (transaction?.isFailed) throw sqlError("25P02", ABORTED);
    if (transaction?.isReadOnly && statement.effects.modifies) {
      throw sqlError("25006", `cannot execute ${statement.command} in a read-only transaction`);
    }
    if (!driver.turns.acquire(transaction, statement, resume)) return undefined;
    return driver.query(transaction, statement, parameters);
  }

  /**
   * Returns the command tag, unless that is the statement's first word.
   * @type {(control: Control) => string | undefined}
   */
  control({ action, argument }) {
    const driver = Driver.current();
    const transaction = this.#transaction;
    if (action === "commit" || action === "rollback") {
      const commits = action === "commit" && !transaction?.isFailed;
      if (transaction) driver.end(transaction, commits);
      return commits ? "COMMIT" : "ROLLBACK";
    }
    if (transaction?.isFailed && action !== "rollback to") throw sqlError("25P02", ABORTED);
    if (action === "begin" || action === "set") {
      const isReadOnly = checkModes(argument);
      if (action === "begin") {
        this.#latest = transaction ?? driver.begin();
        this.#isImplicit = false;
      }
      if (isReadOnly !== undefined && this.#transaction) this.#transaction.isReadOnly = isReadOnly;
    } else if (!transaction || this.#isImplicit) {
      const command = action === "savepoint" ? action : `${action} savepoint`;
      throw sqlError("25P01", `${command.toUpperCase()} can only be used in transaction blocks`);
    } else if (action === "savepoint") {
      driver.addSavepoint(transaction, argument);
    } else {
      const index = transaction.savepoints.findLastIndex(({ name }) => name === argument);
      if (index < 0) throw sqlError("3B001", `savepoint "${argument}" does not exist`);
      if (action === "release") driver.releaseSavepoint(transaction, index);
      else driver.rollBackToSavepoint(transaction, index);
    }
    return undefined;
  }
}
