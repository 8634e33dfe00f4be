import assert from "node:assert/strict";
import { test } from "node:test";

import { handler } from "./sprag/index.js";
import { TestHost } from "./sprag/testing/index.js";
import { cases } from "./suite.mjs";

test("clients with a base64 and with an imported query compiler write to the test's database", async () => {
  async function Job() {
    await cases.write();
    await cases.legacyClient();
  }
  const host = new TestHost(handler({ Job }), { database: process.env.DATABASE_URL });
  const run = await host.deliver("Job");
  assert.equal(run.result, "done", run.text);
  assert.equal((await cases.clientPerJob()).balance, 100 + 10 + 5 + 1);
});
