// Replaces node-postgres's Connection. It takes the protocol's messages as method calls, and emits the server's.

import { EventEmitter } from "node:events";

import { parseControl } from "./control.js";
import { eventLoop } from "./event-loop.js";
import { NO_ROWS, errorFields, refuse, toValue } from "./host.js";
import { splitStatements } from "./lexer.js";
import { Session } from "./session.js";
import { Statement } from "./statement.js";

/** @import { Column, Parameter, Rows, Server, Value } from "./host.js" */
/** @import { ClientParameters } from "./session.js" */

/**
 * @typedef {object} Portal A statement with its parameters and, once it has run, its result.
 * @property {Statement} statement
 * @property {Parameter[]} parameters
 * @property {Rows} [result]
 * @property {string} [tag]
 * @property {number} sent The number of rows that have been emitted.
 * @property {boolean} [isBinary]
 * @property {boolean} [isInScript] Whether it is one of several statements in a query text.
 * @property {boolean} [isLast]
 */

const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
// Bound before workflows replace `then`.
const queueJob = Promise.prototype.then.bind(Promise.resolve());

/** @type {Record<string, string>} The start of each command tag that ends with a row count. */
const COUNTED = { SELECT: "SELECT", INSERT: "INSERT 0", UPDATE: "UPDATE", DELETE: "DELETE", MERGE: "MERGE" };

/** @type {(value: string | Buffer | null) => Value} */
function encodeParameter(value) {
  // The caller may change its Buffer before the statement runs.
  if (value instanceof Uint8Array) return { tag: "binary", val: new Uint8Array(value) };
  return toValue(value?.toWellFormed());
}

/** @type {(column: Column) => object} */
const toField = ({ name, typeOid, typeModifier }) => ({
  name,
  tableID: 0,
  columnID: 0,
  dataTypeID: typeOid,
  dataTypeSize: -1,
  dataTypeModifier: typeModifier,
  format: "text",
});

export class Connection extends EventEmitter {
  // The package's Client and Query use these.
  parsedStatements = {};
  submittedNamedStatements = {};
  _connecting = false;
  stream = { destroy: () => this.end() };

  /** @type {object | undefined} The client's address and credentials. Only unit tests connect to it. */
  parameters;
  #DatabaseError;
  #session = new Session((settings) => this.#reportSettings(settings));
  /** @type {Map<string, { text: string, types?: any }>} */
  #prepared = new Map();
  /** @type {Portal | undefined} Clients use one portal at a time. */
  #portal;
  /** @type {{ portal?: Portal, respond(): unknown, isSync?: boolean }[]} Each portal runs before its response. */
  #queue = [];
  #isBusy = false;
  /** After an error, the server ignores messages until the next Sync. */
  #isSkipping = false;
  #resume = () => void queueJob(() => this.#drain());

  /** @param {new (message: string, length: number, name: string) => Error} DatabaseError */
  constructor(DatabaseError) {
    super();
    this.#DatabaseError = DatabaseError;
  }

  /** @type {(parameters: ClientParameters, options: unknown) => void} `options` is the client's argument. */
  configure(parameters, options) {
    this.parameters = parameters;
    this.#session.configure(parameters, options);
  }

  connect() {
    this._connecting = true;
    this.sync();
  }

  end() {
    this.#queue.length = 0;
    this.#session.close(this.#resume);
    runtime.testConnections?.close(this);
    queueJob(() => this.emit("end"));
  }

  /** @param {string} text */
  query(text) {
    splitStatements(text.toWellFormed()).forEach((part, index, { length }) => {
      const statement = new Statement(part);
      this.#portal = { statement, parameters: [], sent: 0, isInScript: length > 1, isLast: index === length - 1 };
      this.describe();
      this.execute();
    });
    this.sync();
  }

  /** @param {{ name?: string, text: string, types?: unknown }} query */
  parse(query) {
    this.#prepared.set(query.name ?? "", query);
    if (query.name) this.#enqueue({ respond: () => this.emit("parseComplete", {}) });
  }

  /** @param {{ statement?: string, values?: any[], binary?: boolean, valueMapper?: (value: any) => any }} message */
  bind({ statement, values: given, binary, valueMapper }) {
    const values = given ?? [];
    const { text = "", types } = this.#prepared.get(statement ?? "") ?? {};
    const parameters = [];
    for (let index = 0; index < values.length; index++) {
      const value = encodeParameter(valueMapper ? valueMapper(values[index]) : values[index]);
      parameters.push({ value, typeOid: types?.[index] ?? 0 });
    }
    this.#portal = { statement: new Statement(text.toWellFormed()), parameters, sent: 0, isBinary: binary };
  }

  describe() {
    const portal = this.#portal;
    const respond = () => {
      const { columns, rows } = portal?.result ?? NO_ROWS;
      // `SELECT FROM t` has rows without columns.
      this.emit(columns.length + rows.length > 0 ? "rowDescription" : "noData", { fields: columns.map(toField) });
    };
    this.#enqueue({ portal, respond });
  }

  /** @param {{ rows?: number }} [message] */
  execute(message) {
    const portal = /** @type {Portal} */ (this.#portal);
    this.#enqueue({ portal, respond: () => this.#sendRows(portal, message?.rows || Infinity) });
  }

  close() {
    this.#enqueue({ respond: () => this.emit("closeComplete", {}) });
  }

  sync() {
    this.#portal = undefined;
    this.#enqueue({ isSync: true, respond: () => this.emit("readyForQuery", { status: this.#session.status }) });
  }

  // There is no socket to flush or to keep the process alive.
  flush() {}
  ref() {}
  unref() {}

  /** @param {{ portal?: Portal, respond(): unknown, isSync?: boolean }} message */
  #enqueue(message) {
    this.#queue.push(message);
    if (!this.#isBusy) this.#resume();
    this.#isBusy = true;
  }

  #drain() {
    const queue = this.#queue;
    const turn = eventLoop().getTurn();
    while (queue.length > 0) {
      const { portal, respond, isSync } = queue[0];
      if (isSync) this.#isSkipping = false;
      let failure;
      try {
        if (!this.#isSkipping && portal && !portal.result && !this.#run(portal)) return;
      } catch (error) {
        failure = this.#toDatabaseError(error);
        this.#isSkipping = true;
        this.#session.abort();
      }
      queue.shift();
      turn.isResponding = true;
      try {
        if (failure) this.emit("errorMessage", failure);
        else if (!this.#isSkipping) respond();
      } catch (error) {
        // On Node.js, a listener's exception is uncaught. Here it fails the run.
        Promise.reject(error);
      }
      turn.isResponding = false;
    }
    this.#isBusy = false;
  }

  /**
   * Returns false if the statement must wait for its turn.
   * @param {Portal} portal
   */
  #run(portal) {
    const { statement, parameters } = portal;
    if (portal.isBinary) throw refuse("handlers cannot get results in binary format; remove `binary`");
    portal.result = statement.keyword ? runtime.testConnections?.query(this, statement.text, parameters) : NO_ROWS;
    if (portal.result) return true;
    const control = parseControl(statement);
    const begins = portal.isInScript || control?.action === "begin";
    this.#session.connect();
    if (begins && !this.#session.acquireForBegin(statement, this.#resume)) return false;
    if (portal.isInScript) this.#session.beginImplicit();
    if (control) portal.tag = this.#session.control(control);
    portal.result = control ? NO_ROWS : this.#session.query(statement, parameters, this.#resume);
    if (portal.result && portal.isLast) this.#session.commitImplicit();
    return portal.result !== undefined;
  }

  /** @type {(portal: Portal, limit: number) => void} */
  #sendRows(portal, limit) {
    const { rows, affected } = portal.result ?? NO_ROWS;
    const start = portal.sent;
    portal.sent = Math.min(rows.length, start + limit);
    for (let index = start; index < portal.sent; index++) {
      this.emit("dataRow", { fields: rows[index].map((value) => value ?? null) });
    }
    const command = portal.tag ?? portal.statement.command;
    const count = start > 0 ? portal.sent - start : affected;
    if (command === "") this.emit("emptyQuery", {});
    else if (portal.sent - start === limit) this.emit("portalSuspended", {});
    else this.emit("commandComplete", { text: COUNTED[command] ? `${COUNTED[command]} ${count}` : command });
  }

  /** @param {Server["settings"]} settings */
  #reportSettings(settings) {
    if (this.listenerCount("parameterStatus") === 0) return;
    for (const [parameterName, parameterValue] of settings) {
      this.emit("parameterStatus", { name: "parameterStatus", parameterName, parameterValue });
    }
  }

  /** @type {(error: unknown) => unknown} */
  #toDatabaseError(error) {
    const fields = errorFields(error);
    return fields ? Object.assign(new this.#DatabaseError(fields.message, 0, "error"), fields) : error;
  }
}
