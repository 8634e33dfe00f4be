// Cases that use `pg` without an ORM, and the helpers of the JavaScript suites.

import pg from "pg";
import Cursor from "pg-cursor";

export const config = { connectionString: process.env.DATABASE_URL };
export const pool = new pg.Pool({ ...config, connectionTimeoutMillis: 60_000 });
const singlePool = new pg.Pool({ ...config, max: 1 });

export const SAMPLE = {
  id: "0a1b2c3d-0000-4000-8000-000000000001",
  flag: false,
  small: -32768,
  big: 2n ** 63n - 1n,
  ratio: 0.1 + 0.2,
  price: "12345678901234567890.0123456789",
  code: "é",
  day: "2030-02-28",
  clock: "23:59:59.123456",
  local: new Date("1969-07-20T20:17:40.001Z"),
  instant: new Date("2030-07-01T02:00:00.5+02:00"),
  span: "1 year 2 days 03:04:05.6",
  document: { list: [1, null, "🙂"], quote: `'"\\` },
  raw: { b: 1, a: 2 },
  tags: ["a,b", 'c"d', "", "e\\f"],
  grid: [
    [1, 2],
    [3, 4],
  ],
  plan: "team",
  address: "192.0.2.0/24",
  place: "(1.5,-2)",
  bytes: Buffer.from([0, 92, 255]),
  words: "red:1 lamp:2",
  period: "[1,5]",
};

/** With the day first, or in the database's time zone, each of these would be another value. */
export const TIMES = {
  id: SAMPLE.id,
  price: "1234.5000000001",
  day: "2030-03-04",
  local: new Date("2030-03-04T01:02:03.456Z"),
  instant: new Date("2030-03-04T01:02:03.456Z"),
};

const ERROR_FIELDS = "name message severity code detail hint position schema table column constraint routine".split(
  " ",
);

export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Keeps the types that JSON would lose. */
export function typed(value) {
  if (typeof value === "bigint" || typeof value === "number" || value === undefined) return `${typeof value} ${value}`;
  if (value instanceof Date) return `Date ${value.toISOString()}`;
  if (Buffer.isBuffer(value)) return `Buffer ${value.toString("hex")}`;
  if (Array.isArray(value)) return value.map(typed);
  if (value === null || typeof value !== "object") return value;
  return Object.fromEntries(Object.entries(value).map(([key, member]) => [key, typed(member)]));
}

function describeError(thrown) {
  const error = thrown.cause ?? thrown;
  if (!(error instanceof pg.DatabaseError)) return error.message;
  // The driver creates the errors about a transaction's state, so they name no routine of the server.
  const fields = /^(25|3B)/.test(error.code) ? ERROR_FIELDS.slice(0, -1) : ERROR_FIELDS;
  return Object.fromEntries(fields.map((field) => [field, error[field]]));
}

function describeResult(result) {
  if (Array.isArray(result)) return result.map(describeResult);
  const { command, rowCount, oid, rows, fields } = result;
  const columns = fields.map(({ name, dataTypeID, dataTypeModifier }) => `${name} ${dataTypeID} ${dataTypeModifier}`);
  return { command, rowCount, oid, columns, rows: typed(rows) };
}

export const outcome = (promise) => promise.then(() => "ok", describeError);
export const observe = (client, ...query) => client.query(...query).then(describeResult, describeError);

export async function withClient(use, source = pool) {
  const client = await source.connect();
  try {
    return await use(client);
  } finally {
    client.release();
  }
}

export const script =
  (...queries) =>
  () =>
    withClient(async (client) => {
      const results = [];
      for (const query of queries) results.push([query.text ?? query, await observe(client, query)]);
      return results;
    });

export const driverCases = {
  values: script(
    { text: "SELECT $1::text a, $2::int b, $3::float8 c, $4::text[] d", values: ["\ud800", undefined, NaN, [null]] },
    { text: "SELECT $1::bytea a, $2::text b, $3::bytea c", values: ["é", "é", "\\x"].map((it) => Buffer.from(it)) },
    { text: "SELECT $1::text a, $2::int b", values: [Buffer.from('{"a":"\\n"}'), Buffer.from([0, 0, 1, 2])] },
    "SELECT FROM accounts",
    { text: "SELECT $1::int AS custom", values: [{ toPostgres: () => 7 }], types: { getTypeParser: () => String } },
    { text: "SELECT 1 AS id, 2 AS id", rowMode: "array" },
    { text: "SELECT id FROM accounts ORDER BY id", rows: 2 },
    "SELECT * FROM samples",
    "SELECT 'infinity'::timestamptz, count(*), ROW(1, 'a b') FROM accounts;",
  ),

  commands: script(
    "",
    "/* a /* nested; */ comment */ -- begin;",
    "(VALUES (1))",
    "WITH gone AS (DELETE FROM invoices RETURNING id) INSERT INTO notes SELECT id FROM gone",
    String.raw`INSERT INTO notes VALUES (';'), ($a$;$$$a$), (E'\';');; SELECT 1 AS ";"`,
    "INSERT INTO notes VALUES ('undone'); SELECT 1 / 0; INSERT INTO notes VALUES ('skipped')",
    "BEGIN; INSERT INTO notes VALUES ('kept'); COMMIT; INSERT INTO notes VALUES ('kept')",
  ),

  errors: script(
    "INSERT INTO accounts VALUES (4, 'North', 0)",
    "INSERT INTO accounts VALUES (4, NULL, 0)",
    "DELETE FROM accounts WHERE id = 1",
    "SELECT balanc FROM accounts",
    { text: "SELECT $1::int", values: ["one"] },
  ),

  transactionStates: script(
    ...["COMMIT", "SAVEPOINT a", "RELEASE a", "ROLLBACK TO a", "START TRANSACTION READ WRITE", "begin work;"],
    ...['SAVEPOINT "A b"', "SAVEPOINT A", "INSERT INTO notes VALUES ('undone')", 'RELEASE "A"', "SAVEPOINT b"],
    ...["ROLLBACK WORK TO a", "SET TRANSACTION READ ONLY", "DELETE FROM notes", 'ROLLBACK TO SAVEPOINT "A b"'],
    ...["INSERT INTO notes VALUES ('kept')", "END", "BEGIN", "DELETE FROM notes", "SELECT 1 / 0", "COMMIT", "ABORT"],
  ),

  cursor: () =>
    withClient(async (client) => {
      const cursor = client.query(new Cursor("SELECT id FROM accounts WHERE id > $1 ORDER BY id", [0]));
      const pages = [await cursor.read(2), await cursor.read(2), await cursor.read(2)];
      await cursor.close();
      return pages;
    }),

  async closedClient() {
    const client = new pg.Client(config);
    await client.connect();
    await new Promise((resolve) => client.query("BEGIN; INSERT INTO notes VALUES ('undone')", resolve));
    await client.end();
    return [await observe(client, "SELECT 1"), await observe(pool, "TABLE notes")];
  },

  transactionIds: script(
    ["BEGIN", ...Array.from({ length: 100 }, (_, line) => `INSERT INTO notes VALUES ('${line}')`), "COMMIT"].join(";"),
    "SELECT count(DISTINCT xmin::text) FROM notes",
  ),

  /** A handler must not run this statement on its store. For the real driver, the other database has no such table. */
  async otherDatabase() {
    const connectionString = config.connectionString?.replace(/\w+$/, "postgres") ?? "postgres://reports.invalid/shop";
    const reports = new pg.Pool({ connectionString });
    await reports.query("DELETE FROM invoices").catch((error) => {
      if (error.code !== "42P01") throw error;
    });
    await reports.end();
  },

  async leakedTransaction() {
    const client = await singlePool.connect();
    // The runner disconnects the real driver afterwards.
    client.on("error", () => {});
    await client.query("BEGIN; INSERT INTO notes VALUES ('undone')");
  },
};
