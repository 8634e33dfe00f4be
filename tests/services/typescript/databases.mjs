// Empty databases for the tests of `once`. DATABASE_URL names a PostgreSQL database, in which each test gets a schema.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { deliver } from "@sprag/client/service";
import pg from "pg";
import { openDriver } from "./drivers.mjs";

assert.ok(process.env.DATABASE_URL, "set DATABASE_URL");
export const withoutOptional = !existsSync(new URL("generated", import.meta.url)) && "needs the optional packages";
export const admin = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });
const directory = mkdtempSync(join(tmpdir(), "sprag-once-"));
process.on("exit", () => rmSync(directory, { recursive: true }));

export async function createUrl(dialect) {
  const name = `test_${randomUUID().replaceAll("-", "")}`;
  if (dialect === "sqlite") return `sqlite:${join(directory, name)}`;
  await admin.query(`CREATE SCHEMA ${name}`);
  const url = new URL(process.env.DATABASE_URL);
  url.searchParams.set("options", `-c search_path=${name}`);
  return url.href;
}

/** A driver on an empty database. Its connections end with the test. */
export async function open(context, name, dialect, options, url) {
  url ??= await createUrl(dialect);
  const driver = await openDriver(name, url, options);
  context.after(() => driver.close?.());
  return { ...driver, url };
}

export async function openWithTables(...parameters) {
  const driver = await open(...parameters);
  await driver.database.createTables();
  return driver;
}

/** Returns the first column of a statement's rows, from a connection of its own. */
export async function readColumn(url, text) {
  if (url.startsWith("sqlite:")) {
    const { default: Sqlite } = await import("better-sqlite3");
    const connection = new Sqlite(url.slice("sqlite:".length));
    const values = connection.prepare(text).pluck().all();
    connection.close();
    return values;
  }
  const client = new pg.Client(url);
  await client.connect();
  const { rows } = await client.query({ text, rowMode: "array" }).finally(() => client.end());
  return rows.map(([value]) => value);
}

export const run = (handler, message = {}) => deliver({ Test: handler }, { type: "Test", ...message });
export const runJob = (target, job = () => {}, message = {}) => run((received) => received.once(target, job), message);
export const DONE = { result: "done" };
