// The workers of a service handler.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { request } from "node:http";

import { close } from "./actions.mjs";
import { Host, QUICK_REFRESH, go, tab, test } from "./host.mjs";

const CONFIG = `
embedded = { listen = "off", administration = "off" }
host.console = "127.0.0.1:0"
endpoint = [{ name = "work" }]
handler.billing.service = true
`;

/**
 * Connects a fake worker that sends one `hello`, and returns its socket. Node.js 20 has no WebSocket client.
 * @param {Host} host
 * @param {object} members
 */
async function connectWorker(host, members) {
  const headers = {
    authorization: `Bearer ${host.token}`,
    connection: "upgrade",
    upgrade: "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": randomBytes(16).toString("base64"),
  };
  const [, socket] = await once(request(`${host.address}/api/services/billing`, { headers }).end(), "upgrade");
  const hello = { frame: "hello", protocol: 1, worker: "w1", connection: 1, jobs: [], ...members };
  const payload = Buffer.from(JSON.stringify(hello));
  // A text frame with a length of 16 bits, whose mask of zeros leaves the payload as it is.
  const header = Buffer.from([0x81, 0x80 | 126, payload.length >> 8, payload.length & 0xff, 0, 0, 0, 0]);
  socket.write(Buffer.concat([header, payload]));
  return socket.resume();
}

export function services(world) {
  test("the endpoints page says that a service has no workers, and then lists one, as text", async (t) => {
    const host = new Host(CONFIG, {});
    t.after(() => host.stop());
    await host.start();
    const page = await tab(world.browser, host, QUICK_REFRESH);
    await go(page, host, "endpoints");
    const section = page.getByRole("region", { name: "Workers of billing" }).first();
    await section.getByText("service billing has no workers").waitFor();

    const name = "<b>web</b>&1";
    const socket = await connectWorker(host, { name, types: ["PaymentReceived"], concurrency: 7 });
    const row = section.getByRole("row").filter({ hasText: name });
    await row.waitFor();
    const cells = await row.getByRole("cell").allTextContents();
    assert.deepEqual(cells.slice(-5, -1), ["PaymentReceived", "7", "0", "0"]);
    socket.destroy();
    await close(page);
  });
}
