// The flow diagram, the map, the search, error summaries and limits, on a host with long names.

import assert from "node:assert/strict";

import { close } from "./actions.mjs";
import { Host, go, loaded, tab, test, until } from "./host.mjs";

const CONFIG = `
queue = [
  { name = "orders", requires_session = true },
  { name = "replies" },
  { name = "tally" },
  { name = "exports", requires_session = true },
]

[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[topic]]
name = "shop"
subscriptions = [{ name = "billing", requires_session = true }, { name = "mail", requires_session = true }]

[[endpoint]]
name = "ordering"
source = { queue = "orders" }
inbox = false
handlers = ["conformance"]

[[endpoint]]
name = "billing"
source = { topic = "shop", subscription = "billing" }
inbox = false
handlers = ["ledger"]

[[endpoint]]
name = "mail"
source = { topic = "shop", subscription = "mail" }
inbox = false
handlers = ["noop"]

[[endpoint]]
name = "exports"
source = { queue = "exports" }
inbox = false
handlers = ["noop"]
publish = ["tally"]
per_key = { from = "$.tenant", rate = "1/h" }

[handler.ledger]
grant = ["state"]

[handler.conformance]
grant = ["state", "http:127.0.0.1"]
config = { key = "value" }
`;

const PAID = "Contoso.Shop.Ordering.IntegrationEvents.OrderStatusChangedToPaidIntegrationEvent";
const SHIPPED = PAID.replace("Paid", "Shipped");
const SESSION = "<b>order</b>&17";

function invalid(id, field, message) {
  const text = `ZodError: ${JSON.stringify([{ code: "custom", path: [field], message }], null, 2)}`;
  return { id, session: id, type: "Conformance", body: { end: { as: "failed", kind: "exception", text } } };
}

async function populate(host) {
  const publish = (id, type, body) => ({ op: "publish", entity: "shop", message_id: id, event_type: type, body });
  const steps = [
    publish("paid", PAID, "ok"),
    publish("shipped", SHIPPED, "never"),
    { op: "set-timer", name: "grace", delay: 36_000_000, event_type: "GraceEnded", body: "{}" },
    { op: "reply", event_type: "Accepted", body: "{}" },
  ];
  const order = { id: "placed", session: SESSION, correlation_id: "cart-9", reply_to: "replies" };
  await host.send("orders", { ...order, type: "Conformance", body: { steps } });
  await host.send(
    "orders",
    invalid("z1", "email", "ann is no address"),
    invalid("z2", "email", "bob is no address"),
    invalid("z3", "total", "too high"),
  );
  await host.send(
    "exports",
    ...["a", "b", "c"].map((id) => ({ id, session: id, type: "Export", body: { tenant: "<i>acme" } })),
  );
  await host.outcome("shipped", "failed", "billing");
  await host.outcome("shipped", "completed", "mail");
  for (const id of ["z1", "z2", "z3"]) await host.outcome(id, "failed", "ordering");
}

export function flows(world) {
  test("an application with long names and several failures", async (t) => {
    const host = new Host(CONFIG, {
      conformance: "guests/out/conformance-rust.wasm",
      ledger: "guests/out/test-ledger.wasm",
      noop: "guests/out/test-noop.wasm",
    });
    t.after(() => host.stop());
    await host.start();
    await populate(host);
    const page = await tab(world.browser, host);
    const flow = page.getByRole("region", { name: "Flow" });

    await t.test("the flow shows fan-out, timers and replies, and leads to the failure", async () => {
      await go(page, host, "events/placed");
      assert.equal(await page.title(), `Conformance · ${SESSION} · Sprag`);
      assert.equal(await flow.locator("a.node").count(), 5);
      assert.match(await flow.locator(".node", { hasText: "GraceEnded" }).innerText(), /scheduled.*timer.*due in/s);
      assert.match(await flow.locator(".node", { hasText: "Accepted" }).innerText(), /reply/);
      const arrows = (await flow.locator(".node").count()) - 1;
      await until("each message has an arrow", async () => (await flow.locator("path[d]").count()) === arrows);
      await flow.locator(".node", { hasText: "as it is, this event fails" }).press("Enter");
      await loaded(page, /events\/shipped\?endpoint=billing/);
      assert.equal(await page.locator("h1").textContent(), `${SHIPPED} · ${SESSION}`);
      assert.match(await flow.locator("[aria-current]").innerText(), /failed/);
    });

    await t.test("a cut flow shows its note", async () => {
      const cut = await host.get("events/placed/flow");
      cut.notes = ["The flow is cut at 500 messages."];
      cut.nodes[0].omitted = 7;
      await page.route("**/flow?*", (route) => route.fulfill({ json: cut }), { times: 1 });
      await go(page, host, "events/placed");
      assert.match(await flow.innerText(), /cut at 500 messages.*7 more messages not shown/s);
    });

    await t.test("the search finds sessions, correlation ids and parts of types", async () => {
      for (const [text, match] of [
        [SESSION, `Session ${SESSION}`],
        ["cart-9", "Correlation id cart-9"],
        ["toshipped", `Type ${SHIPPED}`],
      ]) {
        await page.locator("#search").fill(text);
        await page.keyboard.press("Enter");
        await loaded(page, (url) => url.hash === `#/search?${new URLSearchParams({ q: text })}`);
        const first = await page.getByRole("list", { name: "Matches" }).locator("li").first().textContent();
        assert.ok(first.startsWith(match), first);
      }
      await go(page, host, "events?correlation=cart-9&endpoint=ordering");
      assert.deepEqual(await page.locator("tbody td.id").allTextContents(), ["placed"]);
    });

    await t.test("a search that stops early does not report absence", async () => {
      const isSearch = (url) => url.pathname === "/api/events";
      await page.route(isSearch, (route) => {
        const next = new URL(route.request().url()).searchParams.has("after") ? null : "older";
        return route.fulfill({ json: { items: [], next } });
      });
      await go(page, host, "search?q=absent");
      await page.getByText("No match among recent events").waitFor();
      await page.getByRole("button", { name: "Search older events" }).click();
      await page.getByText("Nothing found").waitFor();
      await page.unroute(isSearch);
    });

    await t.test("validation errors are summarised, and grouped by field", async () => {
      await go(page, host, "events?id=z1");
      assert.equal(await page.locator("td.wide").textContent(), "exception ZodError: email: ann is no address");
      await go(page, host, "groups?endpoint=ordering");
      const causes = await page.locator("td.wide .clip").allTextContents();
      assert.deepEqual(causes, ["ZodError: email: custom", "ZodError: total: custom"]);
    });

    await t.test("the overview has failures per endpoint, the map and held keys", async () => {
      await until("two exports are held", async () => (await host.get("endpoints")).items[3].limits.waiting === 2);
      await go(page, host, "overview");
      const column = (title) => page.locator(`td[data-title="${title}"]`).allTextContents();
      assert.deepEqual(await column("Failures"), ["3", "1", "0", "0"]);
      assert.deepEqual(await column("Blocked"), ["3", "1", "0", "0"]);
      assert.deepEqual([await column("Key"), await column("Sessions")], [["<i>acme"], ["2"]]);
      const topic = await page.getByRole("group", { name: "topic shop" }).textContent();
      assert.ok(topic.includes(`${PAID} from ordering`) && topic.includes("Receivers: billing, mail"), topic);
      assert.equal(await page.locator(".edges .unused").count(), 1);
    });

    await t.test("long types are shown whole, also in a narrow window", async () => {
      for (const [path, width] of [
        ["events", 1280],
        ["events", 360],
        ["events/shipped?endpoint=billing", 360],
        ["overview", 360],
      ]) {
        await page.setViewportSize({ width, height: 740 });
        await go(page, host, path);
        const overflowing = await page.evaluate(() =>
          [document.documentElement, ...document.querySelectorAll(".name, .node")]
            .filter(
              (it) => it.scrollWidth > it.clientWidth || (it.matches(".name") && it.scrollHeight > it.clientHeight),
            )
            .map((it) => it.textContent.slice(0, 100)),
        );
        assert.deepEqual(overflowing, [], `${path} at ${width} px`);
      }
    });
    await close(page);
  });
}
