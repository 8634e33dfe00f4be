// The `orm` benchmark's job in a worker, with `once`. DATABASE, SPRAG_URL and SPRAG_TOKEN configure it.

import { createService, postgresql } from "@sprag/client/service";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";

import { deposit } from "./job.mjs";

const CONCURRENCY = 16;

const pool = new pg.Pool({ connectionString: process.env.DATABASE, max: CONCURRENCY });
const database = postgresql.drizzle(drizzle(pool));
await database.createTables();

const work = (message) => message.once(database, (tx) => deposit(tx, message.json()));

async function timedWork(message) {
  const started = performance.now();
  await work(message);
  message.reply({ type: "Took", json: performance.now() - started });
}

const service = createService({ handlers: { Work: work, TimedWork: timedWork }, databases: [database] });
await service.run({ handler: "h", concurrency: CONCURRENCY });
