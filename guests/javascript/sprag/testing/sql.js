// The fake of the `sql` interface. It uses the test's database, or calls its stub.

import { readFileSync } from "node:fs";

import { toInputJson } from "../json.js";
import { fromTyped, toTyped } from "../sql-values.js";
import { scalarFromDatabase, toDatabase, typedFromDatabase } from "./database-values.js";
import { queryInRun, rollBackToLevel, setDepth, textError } from "./database.js";
import { Run } from "./run.js";
import { checkAddress } from "./sql-address.js";
import { fromVariant, hostError, toVariant } from "./values.js";

/** @import { Address, Parameter, Rows, Server } from "../pg/host.js" */

/** @typedef {import("./values.js").Variant} Variant */
/** @typedef {[database: string, text: string, parameters: Variant[]]} SqlArguments */

const CATALOG = readFileSync(new URL("./catalog.sql", import.meta.url), "utf8");
const SETTINGS = [
  ...["server_version", "server_encoding", "client_encoding", "DateStyle", "IntervalStyle", "TimeZone"],
  ...["integer_datetimes", "standard_conforming_strings"],
];

/**
 * @param {SqlArguments} call
 * @param {(value: Variant) => any} decode
 * @param {(name: string, value: unknown) => Variant} encode
 */
function callStub([database, text, values], decode, encode) {
  const run = Run.current();
  const stub = run.options.sql;
  if (!stub) throw hostError("refused", "the test host has no sql stub");
  const statement = { database, text, parameters: values.map(decode) };
  const result = run.callStub(() => {
    const stubbed = stub(statement);
    if (stubbed instanceof Error) return stubbed;
    if (typeof stubbed === "number") return { affected: BigInt(stubbed), columns: [], rows: [] };
    if (!Array.isArray(stubbed)) throw new TypeError("the sql stub must return rows, a row count or an Error");
    const columns = Object.keys(stubbed[0] ?? {});
    const rows = stubbed.map((row) => columns.map((name) => encode(name, row[name])));
    return { affected: BigInt(rows.length), columns, rows };
  });
  if (result instanceof Error) {
    throw hostError("failed", { code: result.code ?? "", constraint: result.constraint, text: result.message });
  }
  run.statements.push(statement);
  return result;
}

/**
 * @param {SqlArguments} call
 * @param {(value: Variant) => any} decode
 * @param {typeof typedFromDatabase} encode
 */
function callDatabase([database, text, values], decode, encode) {
  const run = Run.current();
  try {
    setDepth(run, 0, 0);
    const { columns, rows, affected } = queryInRun(run, text, values.map(toDatabase));
    run.statements.push({ database, text, parameters: values.map(decode) });
    const encoded = rows.map((row) => row.map((value, index) => encode(columns[index].typeOid, value)));
    return { columns: columns.map(({ name }) => name), rows: encoded, affected };
  } catch (/** @type {any} */ error) {
    throw error.payload ? hostError(error.payload.error.tag, error.payload.error.val) : error;
  }
}

export function query(/** @type {SqlArguments} */ ...call) {
  const decode = (/** @type {Variant} */ value) => fromVariant(value, 1000n);
  if (Run.current().options.database) return callDatabase(call, decode, scalarFromDatabase);
  return callStub(call, decode, (name, value) => toVariant(name, value, 1000n));
}

export const execute = (/** @type {SqlArguments} */ ...call) => query(...call).affected;

export function queryTyped(/** @type {SqlArguments} */ ...call) {
  if (Run.current().options.database) return callDatabase(call, fromTyped, typedFromDatabase);
  return callStub(call, fromTyped, (name, value) => toTyped(name, value, toInputJson));
}

export function queryColumns(/** @type {SqlArguments} */ ...call) {
  const { columns, rows, affected } = queryTyped(...call);
  const values = columns.map((_, index) => ({ tag: "typed", val: rows.map((row) => row[index]) }));
  return { names: columns, values, rowCount: rows.length, affected };
}

/** @type {(run: Run) => string} */
function requireDatabase(run) {
  return run.options.database ?? run.failTest(textError("refused", "pg needs the test host's `database` option"));
}

/** @type {(address: Address) => Server} */
export function connect(address) {
  const run = Run.current();
  checkAddress(run, requireDatabase(run), address);
  const [values] = queryInRun(run, `SELECT ${SETTINGS.map((name) => `current_setting('${name}')`)}`, []).rows;
  const found = JSON.parse(String(queryInRun(run, CATALOG, []).rows[0][0]));
  const catalog = {
    hasDeferrableConstraints: found.has_deferrable_constraints,
    setters: found.setters ?? [],
    settingNames: found.setting_names ?? [],
  };
  return { settings: SETTINGS.map((name, index) => [name, String(values[index])]), catalog };
}

/** @type {(database: string, text: string, parameters: any[]) => Rows} */
function queryAsText(database, text, parameters) {
  const run = Run.current();
  requireDatabase(run);
  const result = queryInRun(run, text, parameters);
  if (!text.endsWith("\n--sprag:cache")) run.statements.push({ database, text, parameters });
  return result;
}

/** @type {(database: string, text: string, values: { value?: string }[]) => Rows} */
export function queryText(database, text, values) {
  const parameters = values.map(({ value }) => value ?? null);
  setDepth(Run.current(), 0, 0);
  return queryAsText(database, text, parameters);
}

/** @type {(text: string, values: Parameter[]) => Rows} */
export function queryDriver(text, values) {
  const parameters = values.map(({ value }) => value.val ?? null);
  return queryAsText("embedded", text, parameters);
}

/** @type {(text: string, values: Parameter[], kept: number, depth: number) => Rows} */
export function queryInTransaction(text, values, kept, depth) {
  setDepth(Run.current(), kept, depth);
  return queryDriver(text, values);
}

/** @param {number} level */
export function rollBackTo(level) {
  rollBackToLevel(Run.current(), level);
}
