// The state that all connections share during one run or step.

import { failed } from "../index.js";
import { currentSqlScope } from "../sql-scope.js";
import { findAssignments } from "./assignments.js";
import { toSchema } from "./catalog.js";
import { EffectScope } from "./effect-scope.js";
import { connect, errorFields, queryText } from "./host.js";
import { SavepointStack } from "./savepoint-stack.js";
import { NO_SETTINGS } from "./settings.js";
import { Statement } from "./statement.js";
import { TransactionLock } from "./transaction-lock.js";
import { Transaction } from "./transaction.js";

/** @import { Outcome, Request } from "./executor.js" */
/** @import { Address, Parameter, Rows, Server } from "./host.js" */
/** @import { Scope } from "./settings.js" */

/** @typedef {{ settings: Scope, isReadOnly: boolean }} Defaults A connection's state between its transactions. */

/** Makes the host run a statement in read-only mode. */
const READ_ONLY = "\n--sprag:read-only";
const STILL_OPEN =
  "a transaction was still open at the end of the run or step; commit it or roll it back, and check for a missing await";
const FOREIGN_EFFECTS =
  "a rollback has also dropped the messages or state writes of a concurrent task, or of code that awaited a timer or " +
  "a request from before the transaction; publish them after all transactions have ended";

export class Driver {
  /** @type {{ forgetBorrowers(): void }[]} The pools that the run has used. */
  pools = [];
  /** Decides when a connection's statement may run. */
  lock = new TransactionLock((error) => (this.#failure ??= error));
  /** @type {SavepointStack | undefined} */
  #lazyStack;
  /** @type {Transaction | undefined} */
  #open;
  /** @type {Error | undefined} Fails the run, even if the handler catches it. */
  #failure;
  #hasDroppedForeignEffects = false;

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

  /** Every statement of a connection follows its `connect`. */
  get #stack() {
    return /** @type {SavepointStack} */ (this.#lazyStack);
  }

  /**
   * Returns the server's settings. Throws if the address is not the store's.
   * @type {(address: Address) => Server["settings"]}
   */
  connect(address) {
    const { settings, catalog } = connect(address);
    this.#lazyStack ??= new SavepointStack(toSchema(catalog));
    return settings;
  }

  get isEmbedded() {
    return this.#stack.schema.isEmbedded ?? false;
  }

  /**
   * If the statement cannot run now, `resume` is called when it should ask again.
   * @type {(owner: Transaction | undefined, statement: Statement, resume: () => void) => boolean}
   */
  acquire(owner, statement, resume) {
    return this.#guard(() => this.lock.acquire(owner, statement, resume));
  }

  /** @type {(statement: Statement, resume: () => void) => boolean} */
  acquireForBegin(statement, resume) {
    return this.#guard(() => this.lock.acquireForBegin(statement, resume));
  }

  /** @param {Defaults} defaults */
  begin({ settings, isReadOnly }) {
    const transaction = new Transaction(settings, isReadOnly, new EffectScope());
    this.#open = transaction;
    this.lock.begin(transaction);
    return transaction;
  }

  noteEffect() {
    if (!this.#open) return;
    for (const { effects } of [this.#open, ...this.#open.savepoints]) effects.noteEffect();
  }

  /**
   * If a deferred constraint fails, rolls back and throws its error.
   * @type {(transaction: Transaction, defaults: Defaults) => void}
   */
  commit(transaction, defaults) {
    try {
      const error = this.#guard(() => this.#tryCommit(transaction, defaults));
      if (error) throw error;
    } finally {
      // Statements must not keep waiting in a run that has failed.
      if (transaction.isOpen) this.#close(transaction);
    }
  }

  /** @type {(transaction: Transaction, dropsMessages?: boolean) => void} */
  rollBack(transaction, dropsMessages = true) {
    if (dropsMessages) this.#dropEffects(transaction.effects);
    this.#close(transaction);
    this.#guard(() => {
      this.#stack.rollBack(0);
      this.#stack.compact();
    });
  }

  /**
   * Rolls back where no caller can receive an error. `finish` reports it.
   * @type {(transaction: Transaction, dropsMessages?: boolean) => void}
   */
  abandon(transaction, dropsMessages = true) {
    try {
      this.rollBack(transaction, dropsMessages);
    } catch (error) {
      this.#failure ??= /** @type {Error} */ (error);
    }
  }

  /** @type {(transaction: Transaction, name: string) => void} */
  addSavepoint(transaction, name) {
    const { settings, isReadOnly } = transaction;
    transaction.savepoints.push({ name, effects: new EffectScope(), settings, isReadOnly });
  }

  /** @type {(transaction: Transaction, index: number) => void} */
  releaseSavepoint(transaction, index) {
    for (const { effects } of transaction.savepoints.splice(index)) effects.release();
    this.#guard(() => this.#stack.compact());
  }

  /** @type {(transaction: Transaction, index: number) => void} */
  rollBackToSavepoint(transaction, index) {
    const { effects, settings, isReadOnly } = transaction.savepoints[index];
    this.#dropEffects(effects);
    this.#guard(() => this.#stack.rollBack(index + 1));
    this.releaseSavepoint(transaction, index + 1);
    Object.assign(transaction, { settings, isReadOnly, isFailed: false });
  }

  /** @type {(owner: Transaction | undefined, defaults: Defaults, statement: Statement, values: Parameter[]) => Rows} */
  query(owner, defaults, statement, values) {
    const stack = this.#stack;
    const { settings, isReadOnly } = owner ?? defaults;
    const text = isReadOnly ? statement.text + READ_ONLY : statement.text;
    const assignments = findAssignments(statement, values, stack.schema);
    /** @type {Request} */
    const request = { statement, text, values, call: () => queryText(text, values), assignments };
    if (!owner && (assignments.length > 0 || (stack.schema.hasDeferrable && statement.mayWrite))) {
      return this.#run(owner, statement, () => this.#autocommit(defaults, request));
    }
    return this.#run(owner, statement, () => stack.execute(owner, settings.current, request));
  }

  /**
   * Runs a statement of the SDK's `sql`, which is synchronous and cannot wait for its turn.
   * @type {<T>(text: string, call: () => T) => T}
   */
  queryNow(text, call) {
    if (!this.#lazyStack) return call();
    const statement = new Statement(text);
    const request = { statement, text, call, assignments: [], isFromSdk: true };
    return this.#run(undefined, statement, () => this.#stack.execute(undefined, NO_SETTINGS, request));
  }

  /**
   * Rolls back an open transaction. Returns an error if the run must not commit. A transaction without writes is no
   * exception, because it may have been cut off before its first one.
   * @param {boolean} hasFailed The handler's own error then explains any unfinished work.
   */
  finish(hasFailed) {
    this.pools.forEach((pool) => pool.forgetBorrowers());
    const [lost] = this.lock.takeWaiters();
    if (lost && !hasFailed) {
      const text =
        `the handler ended while a statement (${lost.statement.summary}) was waiting for an open transaction; ` +
        "is an await missing?";
      this.#failure ??= failed("sql-overlap", text);
    }
    if (this.#open) {
      if (!hasFailed) this.#failure ??= failed("sql-aborted", STILL_OPEN);
      this.abandon(this.#open, false);
    }
    if (this.#hasDroppedForeignEffects && !hasFailed) this.#failure ??= failed("sql-overlap", FOREIGN_EFFECTS);
    return this.#failure;
  }

  /** @param {EffectScope} effects */
  #dropEffects(effects) {
    effects.rollBack();
    this.#hasDroppedForeignEffects ||= effects.hasForeignEffects;
  }

  /** @param {Transaction} transaction */
  #close(transaction) {
    transaction.isOpen = false;
    for (const { effects } of transaction.savepoints) effects.release();
    transaction.effects.release();
    this.#open = undefined;
    this.lock.release();
  }

  /** @type {(transaction: Transaction, defaults: Defaults) => unknown} */
  #tryCommit(transaction, defaults) {
    const stack = this.#stack;
    const error = stack.schema.hasDeferrable && stack.checkDeferred(transaction);
    if (error) {
      this.rollBack(transaction);
      return error;
    }
    this.#close(transaction);
    stack.compact();
    const { session } = transaction.settings;
    if (session !== defaults.settings.session) defaults.settings = { current: session, session };
    return undefined;
  }

  /**
   * Runs a statement in a transaction of its own.
   * @type {(defaults: Defaults, request: Request) => Outcome}
   */
  #autocommit(defaults, request) {
    const transaction = this.begin(defaults);
    const outcome = this.#stack.execute(transaction, transaction.settings.current, request);
    if (!outcome.error) return { result: outcome.result, error: this.#tryCommit(transaction, defaults) };
    this.rollBack(transaction);
    return outcome;
  }

  /** @type {(owner: Transaction | undefined, statement: Statement, execute: () => Outcome) => any} */
  #run(owner, statement, execute) {
    const { result, error } = this.#guard(() => this.lock.run(owner, statement, execute));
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
