// SQL in a transaction that commits with the run. Needs the import in `wit/world.wit`, `grant = ["sql:NAME"]` in `sprag.toml`, where NAME is the
// endpoint's store, and an inbox with `mode = "transaction"`.
//
// The transaction begins with the first statement and commits with the record that the message was processed. It is
// rolled back if the run fails or is a duplicate. A failed statement changes nothing, and the run can continue.
//
// Parameters are written `$1`, `$2`. `sql.d.ts` describes the values.

import * as sql from 'sprag:handler/sql@0.1.7';

import * as check from './arguments.js';
import { JsonNumber } from './exact-json.js';
import { answered, failed } from './index.js';
import { currentSqlScope } from './sql-scope.js';
import { Json, fromColumn, toTyped } from './sql-values.js';

// The granted store of this name. Its values are the same on the embedded engine and on PostgreSQL.
export function database(name, ...extra) {
  check.noMoreArguments('sql.database(name)', extra);
  const run = (...call) => {
    const { names, values, rowCount, affected } = runTyped(name, ...call);
    return { columns: names, rows: toObjects(names, values.map(fromColumn), rowCount), affected: Number(affected) };
  };
  const arrays = (...call) => {
    const { names, values, rowCount } = runTyped(name, ...call);
    return fillRows(createRows(rowCount, () => []), [...names.keys()], values.map(fromColumn));
  };
  return {
    run,
    query: (...call) => run(...call).rows,
    one: (...call) => run(...call).rows[0],
    arrays,
    execute: (...call) => Number(runTyped(name, ...call).affected),
  };
}

export function json(value, ...extra) {
  check.noMoreArguments('sql.json(value)', extra);
  return new Json(value);
}

/**
 * If the run also uses `pg`, its driver keeps a transaction's rollback from undoing this statement.
 * @type {(hostFunction: Function, call: [string, string, unknown[]]) => any}
 */
function callHost(hostFunction, call) {
  const driver = currentSqlScope()?.driver;
  if (!driver) return answered('sql', () => hostFunction(...call));
  return answered('sql', () => driver.queryNow(call[1], () => hostFunction(...call)));
}

/** @type {(count: number, create: () => any) => any[]} */
function createRows(count, create) {
  const rows = [];
  while (rows.length < count) rows.push(create());
  return rows;
}

/** @type {(rows: any[], keys: (string | number)[], values: unknown[][]) => any[]} `values` has a list for each key. */
function fillRows(rows, keys, values) {
  const count = rows.length;
  keys.forEach((key, column) => {
    const cells = values[column];
    for (let index = 0; index < count; index++) rows[index][key] = cells[index];
  });
  return rows;
}

/** @type {(columns: string[], values: unknown[][], count: number) => Record<string, unknown>[]} */
function toObjects(columns, values, count) {
  // Assigning to `__proto__` sets the prototype, unless the object has a property of that name.
  const create = columns.includes('__proto__') ? () => Object.fromEntries(columns.map((name) => [name])) : () => ({});
  const objects = fillRows(createRows(count, create), columns, values);
  if (objects.length > 0 && Object.keys(objects[0]).length < columns.length) {
    for (const name of new Set(columns.filter((name, i) => columns.indexOf(name) < i))) {
      const property = ambiguousProperty(name);
      for (const object of objects) Object.defineProperty(object, name, property);
    }
  }
  return objects;
}

/**
 * Stays enumerable, so that a copy of the row fails too, and does not lose the column.
 * @type {(name: string) => PropertyDescriptor}
 */
function ambiguousProperty(name) {
  return {
    get() {
      throw failed('sql-column', `several columns are named ${name}; rename them with AS, or use db.arrays`);
    },
    set(value) {
      Object.defineProperty(this, name, { value, writable: true });
    },
  };
}

function runTyped(name, statement, parameters = [], ...extra) {
  check.noMoreArguments('a query (statement, parameters)', extra);
  if (!Array.isArray(parameters)) throw check.wrongType('parameters', 'an array', parameters);
  const values = Array.from(parameters, (value, index) => toTyped(`parameters[${index}]`, value));
  const call = [check.toText('database', name), check.toText('statement', statement), values];
  try {
    return callHost(sql.queryColumns, call);
  } catch (error) {
    if (error.cause?.tag !== 'failed') throw error;
    throw Object.assign(error, { code: error.cause.val.code, constraint: error.cause.val.constraint });
  }
}

// An array with an object for each row.
export function query(database, statement, parameters = [], ...extra) {
  check.noMoreArguments('sql.query(database, statement, parameters)', extra);
  const { columns, rows } = callHost(sql.query, toArguments(database, statement, parameters));
  return toObjects(columns, columns.map((_, index) => rows.map((row) => fromValue(row[index]))), rows.length);
}

// Returns the number of affected rows.
export function execute(database, statement, parameters = [], ...extra) {
  check.noMoreArguments('sql.execute(database, statement, parameters)', extra);
  return Number(callHost(sql.execute, toArguments(database, statement, parameters)));
}

function toArguments(database, statement, parameters) {
  if (!Array.isArray(parameters)) throw check.wrongType('parameters', 'an array', parameters);
  const values = Array.from(parameters, (value, index) => {
    const name = `parameters[${index}]`;
    return check.toTagged(name, toValue(name, value), ['decimal', 'json']);
  });
  return [check.toText('database', database), check.toText('statement', statement), values];
}

function toValue(name, value) {
  if (value === null || value === undefined) return { tag: 'null' };
  switch (typeof value) {
    case 'boolean':
      return { tag: 'boolean', val: value };
    case 'bigint':
      return { tag: 'integer', val: value };
    case 'number':
      return Number.isSafeInteger(value) ? { tag: 'integer', val: BigInt(value) } : { tag: 'float', val: value };
    case 'string':
      return { tag: 'text', val: value };
  }
  if (value instanceof Uint8Array) return { tag: 'bytes', val: value };
  if (value instanceof JsonNumber) return { tag: 'decimal', val: value.text };
  if (value instanceof Date) return { tag: 'timestamp', val: check.dateMillis(name, value) * 1000n };
  return value;
}

function fromValue({ tag, val }) {
  if (tag === 'null') return null;
  return tag === 'timestamp' ? new Date(Number(val / 1000n)) : val;
}
