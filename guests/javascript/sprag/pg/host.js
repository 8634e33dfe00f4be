// The driver's calls to the host, and their errors.

// @ts-expect-error: the host provides this module.
import * as context from "sprag:handler/context@0.1.7";
// @ts-expect-error: the host provides this module.
import * as outgoing from "sprag:handler/outgoing@0.1.7";
// @ts-expect-error: the host provides this module.
import * as sql from "sprag:handler/sql@0.1.7";

import { currentSqlScope } from "../sql-scope.js";

/**
 * @typedef {{ tag: "null", val?: undefined } | { tag: "text", val: string } | { tag: "binary", val: Uint8Array }} Value
 * @typedef {{ value: Value, typeOid: number }} Parameter
 * @typedef {{ host?: string, port?: number, database?: string }} Address
 * @typedef {{ name: string, typeOid: number, typeModifier: number }} Column
 * @typedef {{ columns: Column[], rows: (string | undefined)[][], affected: bigint }} Rows
 * @typedef {{ hasDeferrableConstraints: boolean, setters: string[], settingNames: string[] }} Catalog
 * @typedef {{ settings: [name: string, value: string][], catalog?: Catalog }} Server The embedded engine has no catalog.
 */

/** @type {Record<string, string>} The SQLSTATE for each error that does not come from the database. */
const CODES = { refused: "0A000", "too-much": "54000", over: "40000" };

/** @type {Rows} */
export const NO_ROWS = { columns: [], rows: [], affected: 0n };

/** @type {(text: string, parameters?: Parameter[]) => Rows} */
export const queryText = (text, parameters = []) => sql.queryDriver(text, parameters, false);

/** @type {(text: string, parameters: Parameter[], kept: number, depth: number) => Rows} */
export const queryInTransaction = (text, parameters, kept, depth) =>
  sql.queryInTransaction(text, parameters, kept, depth);

/** @type {(level: number) => void} */
export const rollBackTo = (level) => void sql.rollBackTo(level);

/** @type {(address: Address) => Server} */
export const connect = (address) => sql.connect(address, false);

/** @type {() => number} */
export const remainingMilliseconds = () => Number(context.remaining());

/** A mark lets a rollback drop the messages, timers and state writes that follow it. */
export const marks = {
  add: () => /** @type {number} */ (outgoing.mark()),
  rollBack: (/** @type {number} */ mark) => void outgoing.rollBack(mark),
  release: (/** @type {number} */ mark) => void outgoing.release(mark),
};

/** @type {(text: string | null | undefined) => Value} */
export const toValue = (text) => (typeof text === "string" ? { tag: "text", val: text } : { tag: "null" });

/** @type {(text: string | undefined) => Parameter} */
export const toParameter = (text) => ({ value: toValue(text), typeOid: 0 });

/**
 * An error in the form in which the host throws it.
 * @type {(code: string, text: string) => Error}
 */
export function sqlError(code, text) {
  return Object.assign(new Error(text), { payload: { error: { tag: "failed", val: { code, text } }, fields: [] } });
}

/**
 * Reports a feature that the driver lacks, and returns the error to throw.
 * @type {(text: string) => Error}
 */
export function refuse(text) {
  if (currentSqlScope()) context.refuse("sql-statement", text);
  return sqlError("0A000", text);
}

/**
 * The fields of a SQL error, under node-postgres's names. Undefined for any other exception.
 * @type {(error: any) => Record<string, string> | undefined}
 */
export function errorFields(error) {
  const payload = error?.payload;
  if (payload === undefined) return undefined;
  const { tag, val } = payload.error ?? payload;
  const fields = Object.fromEntries(payload.fields ?? []);
  return { severity: "ERROR", ...fields, code: CODES[tag] ?? val.code, message: val.text ?? val };
}
