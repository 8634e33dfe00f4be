// SQL in a transaction that commits with the run. Needs the import in `wit/world.wit`, `grant = ["sql:NAME"]` in `sprag.toml`, where NAME is the
// endpoint's store, and an inbox with `mode = "transaction"`.
//
// The transaction begins with the first statement and commits with the record that the message was processed. It is
// rolled back if the run fails or is a duplicate. A failed statement changes nothing, and the run can continue.
//
// Parameters are written `$1`, `$2`, and can be strings, booleans, bytes, null, numbers, BigInts and Dates. `{ tag:
// 'decimal', val: '1.50' }` states a type. In results, integers are BigInts, timestamps are Dates, and decimals, UUIDs
// and JSON are strings.

import * as sql from 'sprag:handler/sql@0.1.2';

import * as check from './arguments.js';
import { answered } from './index.js';

// An array with an object for each row.
export function query(database, statement, parameters = []) {
  const { columns, rows } = answered('sql', () => sql.query(...toArguments(database, statement, parameters)));
  return rows.map((row) => Object.fromEntries(row.map((value, i) => [columns[i], fromValue(value)])));
}

// Returns the number of affected rows.
export function execute(database, statement, parameters = []) {
  return Number(answered('sql', () => sql.execute(...toArguments(database, statement, parameters))));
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
  if (value instanceof Date) return { tag: 'timestamp', val: check.dateMillis(name, value) * 1000n };
  return value;
}

function fromValue({ tag, val }) {
  if (tag === 'null') return null;
  return tag === 'timestamp' ? new Date(Number(val / 1000n)) : val;
}
