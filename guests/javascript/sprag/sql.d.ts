/**
 * SQL in a transaction that commits with the run. Needs `grant = ["sql:NAME"]` in `sprag.toml`. Parameters are written
 * `$1`, `$2`.
 *
 * @module
 */

import { JsonNumber } from './index.js';

/**
 * A value of a result column. Integers are numbers, or BigInts beyond 2^53. Decimals, UUIDs and dates are strings,
 * timestamps are Dates, and JSON is parsed.
 */
export type Column = null | boolean | number | bigint | string | Uint8Array | Date | JsonNumber | Column[] | { [key: string]: Column };
export type Row = Record<string, Column>;
/** An array is sent as a SQL array, and a plain object as JSON. Pass a decimal as a string. */
export type Parameter = null | undefined | boolean | number | bigint | string | object;

/** `R` is your description of a row; it is not checked. A statement that fails throws an error with its `code`. */
export interface Database {
  /** All rows. If several columns have the same name, reading that name fails as `sql-column`. */
  query<R = Row>(statement: string, parameters?: readonly Parameter[]): R[];
  /** The first row, if there is one. */
  one<R = Row>(statement: string, parameters?: readonly Parameter[]): R | undefined;
  /** All rows, each as an array in the order of the columns. */
  arrays<R = Column[]>(statement: string, parameters?: readonly Parameter[]): R[];
  /** The number of affected rows. */
  execute(statement: string, parameters?: readonly Parameter[]): number;
  /** The whole result, for drivers of query builders. */
  run<R = Row>(statement: string, parameters?: readonly unknown[]): { columns: string[]; rows: R[]; affected: number };
}

/** The granted store of this name. Its values are the same on the embedded engine and on PostgreSQL. */
export function database(name: string): Database;
/** Sends an array or a scalar as JSON. */
export function json(value: unknown): object;

/** A parameter of the untyped `query` and `execute`, which take no arrays. */
export type Value =
  | null
  | undefined
  | boolean
  | number
  | bigint
  | string
  | Uint8Array
  | Date
  | { tag: 'decimal' | 'uuid' | 'json'; val: string };
/**
 * Untyped: the statement reaches the engine unchanged, and values depend on the engine. Integers are BigInts, and dates
 * and JSON are strings. Prefer `database`.
 */
export function query(database: string, statement: string, parameters?: Value[]): Record<string, any>[];
/** Untyped, like `query`. Returns the number of affected rows. */
export function execute(database: string, statement: string, parameters?: Value[]): number;
