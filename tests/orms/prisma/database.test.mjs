import assert from "node:assert/strict";
import { test } from "node:test";

import * as handler from "./handler.js";
import { TestHost } from "./sprag/testing/index.js";
import { cases } from "./suite.mjs";

test("clients with a base64 and with an imported query compiler write to the test's database", async () => {
  const host = new TestHost(handler, { database: process.env.DATABASE_URL });
  await host.deliver("handler", { json: { case: "write" } });
  await host.deliver("handler", { json: { case: "legacyClient" } });
  assert.equal((await cases.clientPerJob()).balance, 100 + 10 + 5 + 1);
});
