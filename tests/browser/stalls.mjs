// The overview's report of stalled work. It has its own host, because the shared one keeps the default `stall_after`.

import assert from "node:assert/strict";

import { close } from "./actions.mjs";
import { Host, QUICK_REFRESH, go, tab, test } from "./host.mjs";

const CONFIG = `
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"
stall_after = "1s"

[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = false

[handler.conformance]
grant = ["state", "http:127.0.0.1"]
config = { key = "value" }
`;

export function stalls(world) {
  test("the overview names a stalled session and its error, as text", async (t) => {
    const host = new Host(CONFIG, { conformance: "guests/out/conformance-rust.wasm" });
    t.after(() => host.stop());
    await host.start();
    const session = "<b>order</b>&17";
    const end = { as: "transient", text: "<i>the bank</i> is busy", retry_after: 29_000 };
    await host.send("work", { id: "stuck", session, type: "Conformance", body: { steps: [], end } });
    const page = await tab(world.browser, host, QUICK_REFRESH);
    await go(page, host, "");
    const list = page.getByRole("list", { name: "Stalled" });
    await list.getByText(end.text).waitFor();
    const target = await list.getByRole("link", { name: session }).getAttribute("href");
    assert.equal(target, `#/sessions/${encodeURIComponent(session)}`);
    await close(page);
  });
}
