// Maps the transactions of several connections to the run's single stack of savepoints.
//
// Each savepoint starts a segment, which has consecutive statements of one transaction and then any statements that
// count as committed. A rollback also undoes the later statements of other connections, so it repeats them.

import { failed } from "../../index.js";
import { Executor, attempt } from "../../pg/executor.js";
import { errorFields, queryText } from "../../pg/host.js";
import { hasVolatileView } from "./catalog.js";

/** @import { Schema } from "../../pg/catalog.js" */
/** @import { Outcome, Request } from "../../pg/executor.js" */
/** @import { Values } from "../../pg/settings.js" */
/** @import { Statement } from "../../pg/statement.js" */
/** @import { Transaction } from "../../pg/transaction.js" */

/**
 * @typedef {object} Entry
 * @property {Transaction | undefined} owner
 * @property {Statement} statement
 * @property {{ call(): unknown, seen: string, before: Values, after: Values }} [redo] Absent if no other transaction
 *   can undo the statement.
 *
 * @typedef {object} Segment
 * @property {number} id Increases along the stack.
 * @property {Transaction | undefined} owner Undefined after its rollback.
 * @property {Values} settings Those at its start.
 * @property {Entry[]} entries
 */

/** @type {(outcome: Outcome) => string} */
function fingerprint({ result, error }) {
  if (error) return errorFields(error)?.message ?? String(error);
  return JSON.stringify(result, (_, value) => (typeof value === "bigint" ? String(value) : value));
}

/** @type {(segment: Segment) => boolean} */
const isShared = ({ owner, entries }) => entries.length > 0 && entries[entries.length - 1].owner !== owner;

/** @type {(segment: Segment) => boolean} */
const hasOwnWrite = ({ owner, entries }) => entries.some((entry) => entry.owner === owner && entry.statement.mayWrite);

/**
 * Whether a transaction's statements at this position can belong to the segment, because no rollback separates them.
 * @type {(segment: Segment | undefined, owner: Transaction, position: number) => boolean}
 */
function canExtend(segment, owner, position) {
  if (segment?.owner !== owner || isShared(segment)) return false;
  return !owner.savepoints.some((savepoint) => savepoint.position > segment.id && savepoint.position <= position);
}

/** If a method throws, the database no longer matches the journal, and the run must fail. */
export class Journal {
  /** The id of the next segment. */
  position = 0;
  /** @type {Segment[]} */
  #segments = [];
  #executor;
  #settings;

  /** @param {Schema} schema */
  constructor(schema) {
    this.schema = schema;
    this.#executor = new Executor(schema);
    this.#settings = this.#executor.settings;
  }

  findNextPosition() {
    return this.position;
  }

  get isEmpty() {
    return this.#segments.length === 0;
  }

  /**
   * Only a statement with an owner can have assignments.
   * @type {(owner: Transaction | undefined, before: Values, request: Request) => Outcome}
   */
  execute(owner, before, request) {
    const { statement, call } = request;
    this.#executor.prepare(request, this.isEmpty);
    if (owner && !canExtend(this.#segments.at(-1), owner, this.position)) this.#open(this.position++, owner);
    const isExposed = this.#segments.some((segment) => segment.owner !== owner && segment.owner?.isOpen);
    const inTransaction = owner !== undefined && !isExposed;
    const outcome = this.#executor.execute(owner, before, request, inTransaction);
    if (this.isEmpty) return outcome;
    // The host accepts no other connection's statement before this. The owner's rollback would undo the segment anyway.
    if (outcome.error && inTransaction) this.#undo(this.#segments[this.#segments.length - 1]);
    if (outcome.isUnsent) return outcome;
    const redo = isExposed ? { call, seen: fingerprint(outcome), before, after: this.#settings.applied } : undefined;
    this.#segments.at(-1)?.entries.push({ owner, statement, redo });
    return outcome;
  }

  /**
   * Runs the checks and triggers that a real commit would, and returns their error. They include those of every other
   * transaction, so none may be open.
   * @type {(owner: Transaction) => unknown}
   */
  checkDeferred(owner) {
    const statements = this.#segments.flatMap(({ entries }) => entries.map(({ statement }) => statement));
    return this.#executor.checkDeferred(owner, statements);
  }

  /**
   * Undoes the transaction's statements from this position on.
   * @type {(owner: Transaction, position: number) => void}
   */
  rollBack(owner, position) {
    const undone = this.#segments.filter((segment) => segment.owner === owner && segment.id >= position);
    if (undone.length === 0) return;
    const affected = this.#segments.slice(this.#segments.indexOf(undone[0]));
    const affectsOthers = affected.some((segment) => segment.owner !== owner || isShared(segment));
    // A repeated statement may give another result, so repeat as few as possible.
    const canSkipReads = affectsOthers && !hasOwnWrite(undone[0]) && !hasVolatileView();
    const target = canSkipReads ? undone.find(hasOwnWrite) : undone[0];
    for (const segment of undone) {
      segment.entries = segment.entries.filter((entry) => entry.owner !== owner);
      segment.owner = undefined;
    }
    if (!target) return;
    this.#undo(target);
    for (const segment of affected.slice(affected.indexOf(target))) {
      if (segment !== target) queryText(`SAVEPOINT sprag_driver_${segment.id}`);
      segment.settings = this.#settings.applied;
      for (const entry of segment.entries) this.#repeat(entry);
    }
  }

  /** Releases the savepoints at the top of the stack that no rollback needs any more. */
  compact() {
    const segments = this.#segments;
    let released;
    while (segments.length > 0) {
      const top = segments[segments.length - 1];
      const previous = segments.at(-2);
      if (top.owner?.isOpen && !canExtend(previous, top.owner, top.id)) break;
      if (previous) top.entries.forEach((entry) => previous.entries.push(entry));
      released = segments.pop();
    }
    if (released) queryText(`RELEASE SAVEPOINT sprag_driver_${released.id}`);
  }

  /** @param {Segment} segment */
  #undo({ id, settings }) {
    queryText(`ROLLBACK TO SAVEPOINT sprag_driver_${id}`);
    this.#settings.applied = settings;
  }

  /** @type {(id: number, owner: Transaction) => void} */
  #open(id, owner) {
    queryText(`SAVEPOINT sprag_driver_${id}`);
    this.#segments.push({ id, owner, settings: this.#settings.applied, entries: [] });
  }

  /** @param {Entry} entry */
  #repeat({ statement, redo }) {
    if (!redo) throw new Error("the pg driver cannot repeat a statement that a rollback has undone");
    this.#settings.apply(redo.before);
    if (fingerprint(attempt(redo.call)) !== redo.seen) {
      throw failed(
        "sql-overlap",
        `a statement (${statement.summary}) ran while another ` +
          "connection's transaction was open, and gives a different result after that transaction's rollback; " +
          "move it before or after the transaction, or run it on the transaction's connection",
      );
    }
    this.#settings.applied = redo.after;
  }
}
