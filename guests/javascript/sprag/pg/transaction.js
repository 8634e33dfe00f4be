// A connection's transaction, which is a part of the run's.

/** @import { EffectScope } from "./effect-scope.js" */
/** @import { Scope } from "./settings.js" */

/**
 * @typedef {object} Savepoint
 * @property {string} name
 * @property {EffectScope} effects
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
   * @param {EffectScope} effects
   */
  constructor(settings, isReadOnly, effects) {
    this.settings = settings;
    this.isReadOnly = isReadOnly;
    this.effects = effects;
  }
}
