// Confines SET LOCAL to its own connection's transaction. In the database, it would last until the run ends.

import { queryText } from "./host.js";

/** @typedef {ReadonlyMap<string, string | undefined>} Values */

/** @type {Values} */
export const NO_SETTINGS = new Map();

const toParameter = (/** @type {string | undefined} */ value) => ({ value, typeOid: 0 });
const read = (/** @type {string} */ name) =>
  queryText("SELECT current_setting($1, true)", [toParameter(name)]).rows[0][0];

export class Settings {
  /** The values that currently replace the run's own in the database. */
  applied = NO_SETTINGS;
  /** @type {Map<string, string | undefined>} */
  #originals = new Map();

  /** @param {Values} wanted */
  apply(wanted) {
    if (wanted === this.applied) return;
    for (const name of new Set([...this.applied.keys(), ...wanted.keys()])) {
      const value = (wanted.has(name) ? wanted : this.#originals).get(name);
      queryText("SELECT set_config($1, $2, true)", [name, value].map(toParameter));
    }
    this.applied = wanted;
  }

  /**
   * Call before a statement that changes these settings.
   * @param {string[]} names
   */
  saveOriginals(names) {
    for (const name of names) {
      if (!this.applied.has(name)) this.#originals.set(name, read(name));
    }
  }

  /**
   * Call after that statement has succeeded.
   * @param {string[]} names
   */
  readChanges(names) {
    const values = new Map(this.applied);
    for (const name of names) values.set(name, read(name));
    this.applied = values;
  }
}
