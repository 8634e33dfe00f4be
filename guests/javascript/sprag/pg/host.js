// The driver's calls to the host, and their errors.

// @ts-expect-error: the host provides this module.
import * as sql from "sprag:handler/sql@0.1.6";

/**
 * @typedef {{ value: string | undefined, typeOid: number }} Parameter
 * @typedef {{ name: string, typeOid: number, typeModifier: number }} Column
 * @typedef {{ columns: Column[], rows: (string | undefined)[][], affected: bigint }} Rows
 */

/** @type {Record<string, string>} The SQLSTATE for each error that does not come from the database. */
const CODES = { refused: "0A000", "too-much": "54000", over: "40000" };

/** @type {Rows} */
export const NO_ROWS = { columns: [], rows: [], affected: 0n };

/** @type {(text: string, parameters?: Parameter[]) => Rows} */
export const queryText = (text, parameters = []) => sql.queryText("embedded", text, parameters);

/** @type {(value: string | undefined) => Parameter} */
export const toParameter = (value) => ({ value, typeOid: 0 });

/**
 * An error in the form in which the host throws it.
 * @type {(code: string, text: string) => Error}
 */
export function sqlError(code, text) {
  return Object.assign(new Error(text), { payload: { error: { tag: "failed", val: { code, text } }, fields: [] } });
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
