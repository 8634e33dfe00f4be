import { handler, reply } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";

export const { describe, handle } = handler({
  Work(message) {
    const job = message.json<{ statement: string; skip: number }>();
    const rows = sql.database("embedded").query(job.statement);
    reply({ eventType: "Rows", json: rows.slice(job.skip) });
  },
});
