// The tables that a statement has used, including those behind views, triggers, cascades and functions.

import { findParentTables, readTableCounters } from "./catalog.js";

/** @import { Statement } from "../../pg/statement.js" */

/** @typedef {{ read: string[], changed: string[] }} Footprint An update or a delete counts as both. */

/** No table has an empty name. */
const EVERY_TABLE = "";

/** @type {(first: string[], second: string[]) => boolean} */
const intersects = (first, second) => first.some((a) => second.some((b) => a === b || [a, b].includes(EVERY_TABLE)));

/**
 * Whether the order of two statements can matter.
 * @type {(a: Footprint, b: Footprint) => boolean}
 */
export const conflicts = (a, b) => intersects(a.read, b.changed) || intersects(a.changed, b.read);

/**
 * The embedded engine has no triggers, so a simple write uses only its own table.
 * @type {(statement: Statement) => Footprint}
 */
function estimate({ effects, mayWrite }) {
  const tables = effects.isSimpleWrite ? effects.targets : [EVERY_TABLE];
  return { read: effects.isSimpleWrite && !effects.updates ? [] : tables, changed: mayWrite ? tables : [] };
}

/**
 * Call before the statement, and call the result after it.
 * @type {(statement: Statement) => () => Footprint}
 */
export function startMeasuring(statement) {
  const before = readTableCounters();
  if (before === undefined) return () => estimate(statement);
  // The counters do not show that a table was replaced.
  const isUncounted = before === null || ["TRUNCATE", "REFRESH"].includes(statement.command);
  if (isUncounted) return () => ({ read: [EVERY_TABLE], changed: [EVERY_TABLE] });
  return () => {
    const after = Object.entries(readTableCounters() ?? {});
    /** @type {(index: number) => string[]} */
    const findIncreased = (index) =>
      after.filter(([table, counts]) => counts[index] !== (before[table]?.[index] ?? 0)).map(([table]) => table);
    const { targets, updates, isSimpleWrite } = statement.effects;
    // Foreign tables have no counters, hence the targets.
    const changed = [...findIncreased(1), ...targets];
    const read = [...findIncreased(0), ...(updates ? targets : [])];
    // Checking a foreign key conflicts only with the removal of the parent row, which reads the child table.
    const parents = isSimpleWrite && read.some((table) => !changed.includes(table)) ? findParentTables(targets[0]) : [];
    return { read: read.filter((table) => changed.includes(table) || !parents.includes(table)), changed };
  };
}
