import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";

import { deposit } from "./job.mjs";
import { handler } from "./sprag/index.js";

const db = drizzle(new pg.Pool({ connectionString: process.env.DATABASE_URL }));

export const { describe, handle } = handler({
  Work: (message) => db.transaction((tx) => deposit(tx, message.json())),
});
