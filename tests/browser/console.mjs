// The console of `sprag run` in a browser, page by page and action by action. Start reading at the hooks below.

import { after, before } from "node:test";

import { actions } from "./actions.mjs";
import { call } from "./call.mjs";
import { deployments } from "./deployments.mjs";
import { flows } from "./flows.mjs";
import { HANG_GUARD, Host, browse } from "./host.mjs";
import { orders } from "./orders.mjs";
import { outcomes } from "./outcomes.mjs";
import { pages } from "./pages.mjs";
import { previews } from "./previews.mjs";
import { releases } from "./releases.mjs";
import { repair } from "./repair.mjs";
import { safety } from "./safety.mjs";
import { schedules } from "./schedules.mjs";
import { services } from "./services.mjs";
import { stalls } from "./stalls.mjs";
import { state } from "./state.mjs";
import { statuses } from "./statuses.mjs";
import { storefront } from "./storefront.mjs";
import { workflows } from "./workflows.mjs";

// `bulk` is for the long list.
const CONFIG = `
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

${["work", "other", "jobs"].map((name) => `[[queue]]\nname = "${name}"\nrequires_session = true\n`).join("\n")}
[[queue]]
name = "bulk"
requires_session = false

[[queue]]
name = "tally"

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["ledger"]
inbox = { mode = "record" }

[[endpoint]]
name = "other"
source = { queue = "other" }
inbox = false
handlers = ["ledger"]

[[endpoint]]
name = "jobs"
source = { queue = "jobs" }
handlers = ["conformance"]
queries = ["Conformance"]
inbox = { mode = "record" }

[[endpoint]]
name = "bulk"
source = { queue = "bulk" }
inbox = false
handlers = ["noop"]
concurrency = 32

[handler.ledger]
grant = ["state"]

[handler.conformance]
grant = ["state", "http:127.0.0.1"]
config = { key = "value" }
`;

const world = {};
before(async () => {
  world.host = new Host(CONFIG, {
    ledger: "guests/out/test-ledger.wasm", noop: "guests/out/test-noop.wasm", conformance: "guests/out/conformance-rust.wasm",
  });
  await world.host.start();
  world.browser = await browse();
}, HANG_GUARD);
after(async () => {
  await Promise.all([world.browser?.close(), world.host?.stop()]);
}, HANG_GUARD);

pages(world);
actions(world);
flows(world);
releases(world);
repair(world);
safety(world);
schedules(world);
stalls(world);
services(world);
state(world);
call(world);
storefront(world);
orders(world);
workflows(world);
previews(world);
outcomes(world);
statuses(world);
deployments(world);
