// Recognises the errors of pg, better-sqlite3, Prisma and Sequelize, also inside an ORM's own.

import { Failure, failed, messageOf, transient, wait, withCauses } from "./results.js";

const TRANSIENT_SQLSTATES = new Set([
  ...["08000", "08001", "08003", "08004", "08006", "08007"], // Connection failures
  ...["40001", "40P01", "55P03"], // Serialization failure, deadlock, lock timeout
  ...["53300", "57P01", "57P02", "57P03"], // Too many connections, shutdown, crash, startup
  ...["25P03", "57P05"], // The server closed an idle connection.
]);
// Unreachable server, three timeouts, closed connection, write conflict, too many connections
const TRANSIENT_PRISMA_CODES = new Set(["P1001", "P1002", "P1008", "P2024", "P1017", "P2034", "P2037"]);
// No connection was free within `maxWait`. Its code, P2028, is also that of a job that exceeds its own timeout.
const PRISMA_MAX_WAIT = "Unable to start a transaction in the given time";
const TRANSIENT_PRISMA_KINDS = new Set(["DatabaseNotReachable", "ConnectionClosed", "SocketTimeout"]);
const TRANSIENT_SEQUELIZE_NAMES = new Set([
  ...["SequelizeConnectionRefusedError", "SequelizeHostNotFoundError", "SequelizeHostNotReachableError"],
  ...["SequelizeConnectionTimedOutError", "SequelizeConnectionAcquireTimeoutError"],
]);
// pg gives these no code.
const TRANSIENT_PG_MESSAGES = new Set([
  "Connection terminated unexpectedly",
  "Connection terminated due to connection timeout",
  "Client has encountered a connection error and is not queryable",
  "timeout exceeded when trying to connect",
]);
const TRANSIENT_NETWORK_CODES = new Set([
  ...["ECONNREFUSED", "ECONNRESET", "EPIPE", "ETIMEDOUT", "EHOSTUNREACH", "ENETUNREACH", "ENOTFOUND", "EAI_AGAIN"],
  "ENOENT",
]);
/** SQLSTATE of a write on a standby. */
export const READ_ONLY = "25006";
// From a job, these can also be the errors of an HTTP request or of a faulty statement. The last two are a statement
// timeout and the code that PgBouncer gives its own errors.
const TRANSIENT_OUTSIDE_JOB = new Set([...TRANSIENT_NETWORK_CODES, READ_ONLY, "57014", "08P01"]);

/** The errors with which pg has reported the loss of a connection. @type {WeakSet<Error>} */
export const connectionErrors = new WeakSet();

/** Prisma keeps its driver's error under `meta`, and Sequelize under `original`. @type {(error: unknown) => any[]} */
function unwrap(error) {
  const errors = withCauses(error).flatMap((each) => [each, each?.meta?.driverAdapterError?.cause, each?.original]);
  return errors.filter((each) => typeof each === "object" && each !== null);
}

/** @type {(error: any) => string} */
const codeOf = (error) => String(error.originalCode ?? error.code);

/** @type {(error: any) => boolean} */
const isFromSequelize = ({ name }) => name === "SequelizeDatabaseError" || name === "SequelizeConnectionError";

/** @type {(error: any) => boolean} */
function isTransient(error) {
  // Other libraries also have codes such as 40001.
  const isPostgresql = error.severity !== undefined || error.originalCode !== undefined;
  return (
    (isPostgresql && TRANSIENT_SQLSTATES.has(codeOf(error))) ||
    codeOf(error).startsWith("SQLITE_BUSY") ||
    (error.clientVersion !== undefined && TRANSIENT_PRISMA_CODES.has(error.code ?? error.errorCode)) ||
    (error.code === "P2028" && messageOf(error).includes(PRISMA_MAX_WAIT)) ||
    TRANSIENT_PRISMA_KINDS.has(error.kind) ||
    TRANSIENT_SEQUELIZE_NAMES.has(error.name) ||
    (isFromSequelize(error) && TRANSIENT_NETWORK_CODES.has(error.original?.code)) ||
    TRANSIENT_PG_MESSAGES.has(error.message) ||
    connectionErrors.has(error)
  );
}

/** @type {(error: any) => string} */
const driverMessage = (error) => error.originalMessage ?? error.kind ?? messageOf(error);

/**
 * The transient result for a database error that a retry can cure, or else undefined.
 * @param {unknown} error
 * @param {boolean} [isOutsideJob] Whether the error is from connecting, committing or a statement of `once`.
 */
export function asTransient(error, isOutsideJob = false) {
  if (error instanceof Failure) return undefined;
  const found = unwrap(error).findLast(
    (each) => isTransient(each) || (isOutsideJob && TRANSIENT_OUTSIDE_JOB.has(codeOf(each))),
  );
  return found && transient(`temporary database error: ${driverMessage(found)}`, { cause: error });
}

/** Whether the database itself has refused a statement, unlike a driver that has given up. @param {unknown} error */
export function isFromDatabase(error) {
  return unwrap(error).some(
    (each) => each.severity !== undefined || each.originalCode !== undefined || codeOf(each).startsWith("SQLITE_"),
  );
}

/** The result for an error of a statement that begins `once`, if it has waited for a lock. @param {unknown} error */
export function asLocked(error) {
  const isLocked = unwrap(error).some((each) => codeOf(each) === "55P03" || codeOf(each).startsWith("SQLITE_BUSY"));
  return isLocked ? wait("another transaction has locked the message's marker or its session") : undefined;
}

/** @type {(error: unknown, code: string) => boolean} */
export const hasCode = (error, code) => unwrap(error).some((each) => codeOf(each) === code);

/** @param {unknown} error */
export function isMissingTable(error) {
  return hasCode(error, "42P01") || isSqliteError(error, /no such table/);
}

/** SQLite has one code for most errors. @type {(error: unknown, pattern: RegExp) => boolean} */
export function isSqliteError(error, pattern) {
  return unwrap(error).some((each) => codeOf(each).endsWith("SQLITE_ERROR") && pattern.test(driverMessage(each)));
}

/** The result for an error of a statement that begins `once`, if a table is missing. @param {unknown} error */
export function asMissingTable(error) {
  if (!isMissingTable(error)) return undefined;
  const remedy =
    "call the database's createTables() at startup, or add postgresql.schema or sqlite.schema to a migration";
  return failed("once-setup", `the table sprag_markers or sprag_fences is missing; ${remedy}`, { cause: error });
}
