// A connection's transaction, which is a part of the run's.

import { Statement } from "./statement.js";

/** @import { Scope } from "./settings.js" */

/**
 * @typedef {object} Savepoint
 * @property {string} name
 * @property {number} position Its level. In edition 2026, the id of the first database savepoint that follows it.
 * @property {number} mark
 * @property {Scope} settings
 * @property {boolean} isReadOnly
 */

export class Transaction {
  isOpen = true;
  isFailed = false;
  number = Statement.count;
  /** @type {Savepoint[]} */
  savepoints = [];

  /**
   * @param {Scope} settings
   * @param {boolean} isReadOnly
   * @param {number} mark
   */
  constructor(settings, isReadOnly, mark) {
    this.settings = settings;
    this.isReadOnly = isReadOnly;
    this.mark = mark;
  }
}
