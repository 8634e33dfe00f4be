// A connection's transaction, which is a part of the run's.

/** @import { Scope } from "./settings.js" */

/**
 * @typedef {object} Savepoint
 * @property {string} name
 * @property {number} mark
 * @property {Scope} settings
 * @property {boolean} isReadOnly
 */

export class Transaction {
  isOpen = true;
  isFailed = false;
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
