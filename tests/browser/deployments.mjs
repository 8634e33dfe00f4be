// Signing in and out, revocation and repairs on two PostgreSQL hosts that also accept OpenID Connect tokens.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";

import { close, confirm, press } from "./actions.mjs";
import { Host, QUICK_REFRESH, go, tab, test, until } from "./host.mjs";
import { startPostgres } from "./postgres.mjs";
import { repairPreviewedGroup, skipPreviewedSession } from "./previews.mjs";

const config = (issuer) => `
[host]
engine = "db"
console = "127.0.0.1:0"

[store.db]
kind = "postgres"
url = "file:database-url"

[oidc]
issuer = "${issuer}"
audience = ["sprag"]
role_claim = "scope"
reader = ["look"]
operator = ["act"]

[[queue]]
name = "tally"

[[endpoint]]
name = "work"
handlers = ["ledger"]

[handler.ledger]
grant = ["state"]
`;

const statusWith = async (host, token) =>
  (await host.ask("me", { headers: { authorization: `Bearer ${token}` } })).status;

async function signIn(browser, host, token, options) {
  const page = await tab(browser, host, { token: null, ...options });
  await page.goto(host.address);
  await page.getByLabel("Token").fill(token);
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "Overview" }).waitFor();
  return page;
}

async function signOutOfLink(browser, host, others) {
  const page = await tab(browser, host, { token: null });
  await page.goto(/http\S+#ticket=\S+/.exec(host.sprag("console").stdout)[0]);
  await page.getByRole("heading", { name: "Overview" }).waitFor();
  const token = await page.evaluate(() => sessionStorage.getItem("sprag-token"));
  for (const other of others)
    await until("the other host accepts it", async () => (await statusWith(other, token)) === 200);
  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByLabel("Token").waitFor();
  assert.equal(await statusWith(host, token), 401);
  for (const other of others)
    await until("the other host refuses it", async () => (await statusWith(other, token)) === 401);
  await close(page);
}

export function deployments(world) {
  test("signing out ends a link's session", () => signOutOfLink(world.browser, world.host, []));

  test("two PostgreSQL hosts with OpenID Connect", async (t) => {
    const { browser } = world;
    const identity = await import("./issuer.mjs");
    await identity.startProvider();
    const database = await startPostgres();
    const newHost = () => {
      const host = new Host(config(identity.issuer), { ledger: "guests/out/test-ledger.wasm" });
      writeFileSync(join(host.folder, "database-url"), database.url, { mode: 0o600 });
      return host;
    };
    const [first, second] = [newHost(), newHost()];
    t.after(async () => {
      await Promise.all([first.stop(), second.stop()]);
      await database.stop();
      identity.stopProvider();
    });
    await first.start();
    await second.start();

    await t.test("signing out of a link ends its session on both hosts", () => signOutOfLink(browser, first, [second]));

    await t.test("a token that is revoked on one host signs out a tab of the other", async () => {
      const token = first.createToken("olga", "operator");
      await until("the other host accepts it", async () => (await statusWith(second, token)) === 200);
      const page = await signIn(browser, second, token, QUICK_REFRESH);
      assert.equal(first.sprag("token", "revoke", "olga").code, 0);
      await page.getByText("Signed out").waitFor();
      await close(page);
    });

    await t.test("the provider's operator skips a session and repairs a group", async () => {
      const token = await identity.token("ann", "urn:sprag", "act");
      await until("the host has the provider's keys", async () => (await statusWith(first, token)) === 200);
      const page = await signIn(browser, first, token);
      await page.locator("#me", { hasText: "oidc:ann" }).waitFor();
      await skipPreviewedSession(page, first, second);
      await repairPreviewedGroup(page, first, second);
      await go(page, first, "events/unseen?endpoint=work");
      await press(page, "Skip");
      await confirm(page, "Skip");
      assert.equal((await second.audited("unseen")).by, "oidc:ann");
      await close(page);
    });

    await t.test("the provider's reader sees no body", async () => {
      const token = await identity.token("bob", "urn:sprag", "look");
      await until("the host has the provider's keys", async () => (await statusWith(second, token)) === 200);
      const page = await signIn(browser, second, token);
      await go(page, second, "events/late-2?endpoint=work");
      await page.getByText("the headers' values require the operator role").waitFor();
      await page.getByRole("button", { name: "Sign out" }).click();
      await page.getByLabel("Token").waitFor();
      await close(page);
    });
  });
}
