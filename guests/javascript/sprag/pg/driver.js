// The state that all connections share during one run or step.

// In a project of a later edition, the build and the test host make this undefined, and the folder need not exist.
import edition2026 from "../edition2026/pg/index.js";
import { failed, log } from "../index.js";
import { currentSqlScope } from "../sql-scope.js";
import { findAssignments } from "./assignments.js";
import { toSchema } from "./catalog.js";
import { connect, errorFields, marks, queryText, readEdition } from "./host.js";
import { SavepointStack } from "./savepoint-stack.js";
import { NO_SETTINGS } from "./settings.js";
import { Statement } from "./statement.js";
import { TransactionLock } from "./transaction-lock.js";
import { Transaction } from "./transaction.js";

/** @import { Journal } from "../edition2026/pg/journal.js" */
/** @import { Turns } from "../edition2026/pg/turns.js" */
/** @import { Outcome, Request } from "./executor.js" */
/** @import { Address, Parameter, Rows, Server } from "./host.js" */
/** @import { Scope } from "./settings.js" */

/** @typedef {{ settings: Scope, isReadOnly: boolean }} Defaults A connection's state between its transactions. */

/** Makes the host run a statement in read-only mode. */
const READ_ONLY = "\n--sprag:read-only";
const STILL_OPEN = "a transaction was still open at the end of the run or step";

export class Driver {
  /** @type {{ forgetBorrowers(): void }[]} The pools that the run has used. */
  pools = [];
  /** @type {TransactionLock | Turns} Decides when a connection's statement may run. */
  scheduler;
  /** Whether the rules of edition 2026 apply, which let transactions overlap. */
  #interleaves;
  /** @type {SavepointStack | Journal | undefined} */
  #lazyJournal;
  /** @type {Transaction[]} */
  #open = [];
  /** @type {Error | undefined} Fails the run, even if the handler catches it. */
  #failure;

  constructor() {
    this.#interleaves = readEdition() < 2027;
    if (this.#interleaves && !edition2026) throw new Error("pg has the rules of edition 2026 only in a 2026 project");
    this.scheduler = this.#interleaves
      ? new edition2026.Turns()
      : new TransactionLock((error) => (this.#failure ??= error));
  }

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
  get #journal() {
    return /** @type {SavepointStack | Journal} */ (this.#lazyJournal);
  }

  /**
   * Returns the server's settings. Throws if the address is not the store's.
   * @type {(address: Address, isOnly: boolean) => Server["settings"]}
   */
  connect(address, isOnly) {
    const { settings, catalog } = connect(address, isOnly);
    this.#lazyJournal ??= new (this.#interleaves ? edition2026.Journal : SavepointStack)(toSchema(catalog));
    return settings;
  }

  get isEmbedded() {
    return this.#journal.schema.isEmbedded ?? false;
  }

  /**
   * If the statement cannot run now, `resume` is called when it should ask again.
   * @type {(owner: Transaction | undefined, statement: Statement, resume: () => void) => boolean}
   */
  acquire(owner, statement, resume) {
    return this.#guard(() => this.scheduler.acquire(owner, statement, resume));
  }

  /** @type {(statement: Statement, resume: () => void) => boolean} */
  acquireForBegin(statement, resume) {
    return this.#guard(() => this.scheduler.acquireForBegin(statement, resume));
  }

  /** @param {Defaults} defaults */
  begin({ settings, isReadOnly }) {
    const transaction = new Transaction(settings, isReadOnly, marks.add());
    this.#open.push(transaction);
    this.scheduler.begin(transaction);
    return transaction;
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
    if (dropsMessages) marks.rollBack(transaction.mark);
    this.#close(transaction);
    this.#guard(() => {
      this.#journal.rollBack(transaction, 0);
      this.#journal.compact();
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
    const position = this.#journal.findNextPosition(transaction);
    transaction.savepoints.push({ name, position, mark: marks.add(), settings, isReadOnly });
  }

  /** @type {(transaction: Transaction, index: number) => void} */
  releaseSavepoint(transaction, index) {
    for (const { mark } of transaction.savepoints.splice(index)) marks.release(mark);
    this.#guard(() => this.#journal.compact());
  }

  /** @type {(transaction: Transaction, index: number) => void} */
  rollBackToSavepoint(transaction, index) {
    const { position, mark, settings, isReadOnly } = transaction.savepoints[index];
    marks.rollBack(mark);
    this.#guard(() => this.#journal.rollBack(transaction, position));
    this.releaseSavepoint(transaction, index + 1);
    Object.assign(transaction, { settings, isReadOnly, isFailed: false });
  }

  /** @type {(owner: Transaction | undefined, defaults: Defaults, statement: Statement, values: Parameter[]) => Rows} */
  query(owner, defaults, statement, values) {
    const journal = this.#journal;
    const { settings, isReadOnly } = owner ?? defaults;
    const text = isReadOnly ? statement.text + READ_ONLY : statement.text;
    const assignments = findAssignments(statement, values, journal.schema);
    /** @type {Request} */
    const request = {
      statement,
      text,
      values,
      call: (inTransaction) => queryText(text, values, inTransaction),
      assignments,
    };
    if (!owner && (assignments.length > 0 || (journal.schema.hasDeferrable && statement.mayWrite))) {
      return this.#run(owner, statement, () => this.#autocommit(defaults, request));
    }
    return this.#run(owner, statement, () => journal.execute(owner, settings.current, request));
  }

  /**
   * Runs a statement of the SDK's `sql`, which is synchronous and cannot wait for its turn.
   * @type {<T>(text: string, call: () => T) => T}
   */
  queryNow(text, call) {
    if (!this.#lazyJournal) return call();
    const statement = new Statement(text);
    const isSavepoint = ["savepoint", "release", "rollback"].includes(statement.keyword ?? "");
    if (this.#interleaves && isSavepoint && !this.#journal.isEmpty) {
      throw failed("sql-refused", "the SDK's sql cannot use savepoints while a transaction of pg is open");
    }
    const request = { statement, text, call, assignments: [], isFromSdk: true };
    return this.#run(undefined, statement, () => this.#journal.execute(undefined, NO_SETTINGS, request));
  }

  /**
   * Rolls back the open transactions. Returns an error if the run must not commit. A transaction without writes is no
   * exception, because it may have been cut off before its first one.
   * @param {boolean} hasFailed The handler's own error then explains any unfinished work.
   */
  finish(hasFailed) {
    this.pools.forEach((pool) => pool.forgetBorrowers());
    const waiters = this.scheduler.takeWaiters();
    const lost = waiters.find(({ owner, statement }) => !this.#interleaves || (!owner && statement.mayWrite));
    if (lost && !hasFailed) {
      const text =
        `the handler ended while a statement (${lost.statement.summary}) was waiting for an open transaction; ` +
        "is an await missing?";
      this.#failure ??= failed("sql-overlap", text);
    }
    while (this.#open.length > 0) {
      const transaction = this.#open[this.#open.length - 1];
      if (!hasFailed) this.#reportOpenTransaction();
      this.abandon(transaction, false);
    }
    return this.#failure;
  }

  #reportOpenTransaction() {
    if (this.#interleaves) {
      log.warn(`${STILL_OPEN}, so its SQL was rolled back; edition 2027 fails such a run`);
    } else {
      const advice = "commit it or roll it back, and check for a missing await";
      this.#failure ??= failed("sql-aborted", `${STILL_OPEN}; ${advice}`);
    }
  }

  /** @param {Transaction} transaction */
  #close(transaction) {
    transaction.isOpen = false;
    for (const { mark } of transaction.savepoints) marks.release(mark);
    marks.release(transaction.mark);
    this.#open.splice(this.#open.indexOf(transaction), 1);
    this.scheduler.release(transaction);
  }

  /** @type {(transaction: Transaction, defaults: Defaults) => unknown} */
  #tryCommit(transaction, defaults) {
    const journal = this.#journal;
    const error =
      journal.schema.hasDeferrable && this.scheduler.isAlone(transaction) && journal.checkDeferred(transaction);
    if (error) {
      this.rollBack(transaction);
      return error;
    }
    this.#close(transaction);
    journal.compact();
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
    const outcome = this.#journal.execute(transaction, transaction.settings.current, request);
    if (!outcome.error) return { result: outcome.result, error: this.#tryCommit(transaction, defaults) };
    this.rollBack(transaction);
    return outcome;
  }

  /** @type {(owner: Transaction | undefined, statement: Statement, execute: () => Outcome) => any} */
  #run(owner, statement, execute) {
    const { result, error } = this.#guard(() => this.scheduler.run(owner, statement, execute));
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
