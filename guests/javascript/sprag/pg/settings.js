// Gives each connection its own settings. In the database, all of them share one set until the run ends.

import { queryText, refuse, toParameter } from "./host.js";

/** @typedef {ReadonlyMap<string, string | undefined>} Values */

/**
 * @typedef {object} Scope The settings of a connection or a transaction.
 * @property {Values} current
 * @property {Values} session Those that outlast a commit.
 */

/** @type {Values} */
export const NO_SETTINGS = new Map();
/** @type {Scope} */
export const EMPTY_SCOPE = { current: NO_SETTINGS, session: NO_SETTINGS };

/** The driver implements the transaction defaults, and has no socket. */
const DRIVER_ONLY = /^(default_transaction_\w+|(idle_\w+|transaction)_timeout|tcp_\w+)=/;
const ALWAYS_SET = /^(client_encoding=utf-?8|standard_conforming_strings=on)$/i;
/** The embedded engine has no settings, but these would change none of its results. */
const NO_EFFECT =
  /^(\w+_timeout|application_name|client_min_messages|jit|work_mem)=|^(timezone=utc|search_path=public)$/i;

/** @type {(name: string, value: string | undefined, isEmbedded: boolean) => boolean} */
export function reachesDatabase(name, value, isEmbedded) {
  const assignment = `${name}=${value}`;
  return !DRIVER_ONLY.test(assignment) && !ALWAYS_SET.test(assignment) && !(isEmbedded && NO_EFFECT.test(assignment));
}

/**
 * An undefined value restores the run's own.
 * @type {(scope: Scope, name: string, value: string | undefined, isLocal: boolean) => Scope}
 */
export function assign({ current, session }, name, value, isLocal) {
  const changed = new Map(current).set(name, value);
  if (isLocal) return { current: changed, session };
  return { current: changed, session: session === current ? changed : new Map(session).set(name, value) };
}

/**
 * Parses a connection's `options`, such as `-c search_path=shop --lock-timeout=1s`.
 * @type {(options: string) => Values}
 */
export function parseOptions(options) {
  const values = new Map();
  const rest = options.replace(/(?:^|\s)(?:-c\s*|--)([^\s=]+)=((?:\\[^]|\S)*)/g, (_, name, value) => {
    values.set(name.toLowerCase().replaceAll("-", "_"), value.replace(/\\([^])/g, "$1"));
    return "";
  });
  // Hosted services route connections by words such as `endpoint=name`.
  if (/(^|\s)-/.test(rest)) throw refuse("in a handler, pg's `options` can have only the form -c name=value");
  return values;
}

export class Settings {
  /** The values that currently replace the run's own in the database. */
  applied = NO_SETTINGS;
  /** @type {Map<string, string | undefined>} */
  #originals = new Map();
  #isEmbedded;

  /** @param {boolean} isEmbedded */
  constructor(isEmbedded) {
    this.#isEmbedded = isEmbedded;
  }

  /**
   * Changes nothing if it throws.
   * @param {Values} wanted
   */
  apply(wanted) {
    const { applied } = this;
    if (wanted === applied) return;
    const names = [...new Set([...applied.keys(), ...wanted.keys()])].filter((name) => {
      const value = wanted.get(name);
      return value !== applied.get(name) && reachesDatabase(name, value ?? applied.get(name), this.#isEmbedded);
    });
    if (names.length > 0) {
      if (names.some((name) => !this.#originals.has(name))) this.read(names);
      const calls = names.map((_, index) => `set_config($${2 * index + 1}, $${2 * index + 2}, true)`);
      const values = names.flatMap((name) => [name, wanted.get(name) ?? this.#originals.get(name)]);
      queryText(`SELECT ${calls}`, values.map(toParameter));
    }
    this.applied = wanted;
  }

  /** Also removes the settings that the driver does not know of. PostgreSQL cannot list an application's. */
  reset() {
    queryText("RESET ALL");
    this.applied = NO_SETTINGS;
    this.#originals.clear();
  }

  /**
   * The first value that is read for a setting counts as the run's own.
   * @param {string[]} names
   */
  read(names) {
    if (this.#isEmbedded) throw refuse(`the embedded engine cannot set ${names[0]}; develop on PostgreSQL`);
    const columns = names.map((_, index) => `current_setting($${index + 1}, true)`);
    const [values] = queryText(`SELECT ${columns}`, names.map(toParameter)).rows;
    for (const [index, name] of names.entries()) {
      if (!this.#originals.has(name)) this.#originals.set(name, values[index]);
    }
    return values;
  }
}
