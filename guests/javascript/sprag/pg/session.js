// One connection's transaction state, with the rules and errors of a PostgreSQL session.

import { findAddress } from "./address.js";
import { isTrue, parseSet } from "./assignments.js";
import { checkModes } from "./control.js";
import { Driver } from "./driver.js";
import { NO_ROWS, sqlError } from "./host.js";
import { needsUtc } from "./prisma.js";
import { EMPTY_SCOPE, assign, parseOptions, reachesDatabase } from "./settings.js";

/** @import { Control } from "./control.js" */
/** @import { Address, Parameter, Rows, Server } from "./host.js" */
/** @import { Statement } from "./statement.js" */
/** @import { Transaction } from "./transaction.js" */

/**
 * @typedef {Address & { user?: string, options?: string, statement_timeout?: unknown, lock_timeout?: unknown }}
 *   ClientParameters The package's ConnectionParameters.
 */

const ABORTED = "current transaction is aborted, commands ignored until end of transaction block";
const DEFAULT_READ_ONLY = "default_transaction_read_only";
const DEFAULT_ISOLATION = "default_transaction_isolation";
const TIMEOUTS = /** @type {const} */ (["statement_timeout", "lock_timeout"]);
const UTC = /^(Etc\/)?(UTC|GMT)$/i;

export class Session {
  /** The settings between transactions. */
  settings = EMPTY_SCOPE;
  /** The settings that RESET restores. */
  #initial = EMPTY_SCOPE;
  /** @type {Transaction | undefined} */
  #latest;
  /** Whether the transaction only groups the statements of one query text. */
  #isImplicit = false;
  /** @type {Address} */
  #address = {};
  /** @type {unknown} The client's argument, which all clients of a pool share. */
  #options;
  /** @type {Driver | undefined} That of the latest run in which the host has accepted the address. */
  #driver;
  #isServerInUtc = true;
  #reportSettings;

  /** @param {(settings: Server["settings"]) => void} reportSettings */
  constructor(reportSettings) {
    this.#reportSettings = reportSettings;
  }

  /** The end of a run closes it too. */
  get #transaction() {
    return this.#latest?.isOpen ? this.#latest : undefined;
  }

  get isReadOnly() {
    return this.settings !== EMPTY_SCOPE && isTrue(this.settings.current.get(DEFAULT_READ_ONLY));
  }

  /** @type {(parameters: ClientParameters, options: unknown) => void} */
  configure(parameters, options) {
    this.#address = findAddress(parameters, options);
    this.#options = options;
    const values = new Map(parameters.options ? parseOptions(parameters.options) : undefined);
    for (const name of TIMEOUTS) {
      if (parameters[name]) values.set(name, String(parseInt(String(parameters[name]), 10)));
    }
    if (values.size === 0) return;
    checkModes(values.get(DEFAULT_ISOLATION)?.toLowerCase() ?? "");
    this.#initial = { current: values, session: values };
    this.settings = this.#initial;
  }

  /** Call before each statement. Throws if the client's address is not the store's. */
  connect() {
    const driver = Driver.current();
    if (driver !== this.#driver) {
      const settings = driver.connect(this.#address);
      for (const { 0: name, 1: value } of settings) {
        // The parsers of `pg` and the ORMs misread every other style. The order of day and month in input remains.
        if (name === "DateStyle" && !value.startsWith("ISO")) this.#addDefault("datestyle", "ISO");
        if (name === "TimeZone") this.#isServerInUtc = UTC.test(value);
      }
      this.#reportSettings(settings);
      this.#driver = driver;
    }
    if (!this.#isServerInUtc && needsUtc(this.#options)) this.#addDefault("timezone", "UTC");
  }

  /**
   * Returns false if a transaction cannot begin yet. Repeat the call when `resume` is called.
   * @type {(statement: Statement, resume: () => void) => boolean}
   */
  acquireForBegin(statement, resume) {
    return this.#transaction !== undefined || Driver.current().acquireForBegin(statement, resume);
  }

  beginImplicit() {
    if (this.#transaction) return;
    this.#latest = Driver.current().begin(this);
    this.#isImplicit = true;
  }

  commitImplicit() {
    if (this.#transaction && this.#isImplicit) Driver.current().commit(this.#transaction, this);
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
    Driver.find()?.lock.cancel(resume);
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
    if (this.#changeSettings(statement, driver)) return NO_ROWS;
    // The embedded engine has no read-only mode, and no functions that write.
    if ((transaction ?? this).isReadOnly && driver.isEmbedded && statement.effects.targets.length > 0) {
      throw sqlError("25006", `cannot execute ${statement.command} in a read-only transaction`);
    }
    if (!driver.acquire(transaction, statement, resume)) return undefined;
    return driver.query(transaction, this, statement, parameters);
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
      if (transaction && commits) driver.commit(transaction, this);
      else if (transaction) driver.rollBack(transaction);
      return commits ? "COMMIT" : "ROLLBACK";
    }
    if (transaction?.isFailed && action !== "rollback to") throw sqlError("25P02", ABORTED);
    if (action === "set default") {
      const isReadOnly = checkModes(argument);
      if (isReadOnly !== undefined) this.#assign(DEFAULT_READ_ONLY, String(isReadOnly), false);
    } else if (action === "begin" || action === "set") {
      const isReadOnly = checkModes(argument);
      if (action === "begin") {
        this.#latest = transaction ?? driver.begin(this);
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

  /**
   * Executes the changes that need no answer from the database. Returns false for any other statement.
   * @type {(statement: Statement, driver: Driver) => boolean}
   */
  #changeSettings(statement, driver) {
    const { keyword } = statement;
    if (keyword !== "set" && keyword !== "reset" && keyword !== "discard") return false;
    const { name, value, isLocal } = parseSet(statement);
    if (keyword !== "set" && name === "all") {
      (this.#transaction ?? this).settings = this.#initial;
      return true;
    }
    if (keyword === "discard" || (value !== undefined && reachesDatabase(name, value, driver.isEmbedded))) return false;
    if (name === DEFAULT_ISOLATION) checkModes(value?.toLowerCase() ?? "");
    this.#assign(name, value ?? this.#initial.current.get(name), isLocal);
    return true;
  }

  /** @type {(name: string, value: string) => void} The connection's own value takes precedence. */
  #addDefault(name, value) {
    if (this.#initial.current.has(name)) return;
    this.#initial = assign(this.#initial, name, value, false);
    if (this.settings.current.get(name) === undefined) this.settings = assign(this.settings, name, value, false);
  }

  /** @type {(name: string, value: string | undefined, isLocal: boolean) => void} */
  #assign(name, value, isLocal) {
    const transaction = this.#transaction;
    if (transaction) transaction.settings = assign(transaction.settings, name, value, isLocal);
    else if (!isLocal) this.settings = assign(this.settings, name, value, false);
  }
}
