// The presets in docs/connect/incoming-webhooks.md, read from the page, with each kind of event that the page names.
// Shopify's and Slack's libraries cannot sign a webhook, so they verify the requests that the tests sign.

import "@shopify/shopify-api/adapters/web-api";

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { after, before, test } from "node:test";

import { sign as signGitHub } from "@octokit/webhooks-methods";
import { ApiVersion, LogSeverity, shopifyApi } from "@shopify/shopify-api";
import bolt from "@slack/bolt";
import { Webhook } from "standardwebhooks";
import Stripe from "stripe";

import { Manual, now, sha256 } from "./host.mjs";

const FORM = { "Content-Type": "application/x-www-form-urlencoded" };
const manual = new Manual();
const { secrets } = manual;

before(() => manual.start("presets"));
after(() => manual.host.stop());

test("the first example prints what the page shows", async () => {
  const [message] = await manual.runShellExample();
  assert.deepEqual([message.headers.EventTypeId, message.session], ["invoice.paid", "cus_7"]);
});

function fromStripe(event, secret = secrets.STRIPE_WEBHOOK_SECRET) {
  const body = JSON.stringify({ livemode: true, ...event });
  return { body, headers: { "Stripe-Signature": Stripe.webhooks.generateTestHeaderString({ payload: body, secret }) } };
}

test("Stripe", async () => {
  const snapshot = (object, more) => ({ object: "event", data: { object, ...more } });
  const thin = (id, type) => ({ object: "v2.core.event", related_object: { id, type, url: `/v1/${type}s/${id}` } });
  const customer = snapshot({ id: "cus_7", object: "customer" });
  for (const [type, event, session] of [
    ["customer.created", customer, "cus_7"],
    ["customer.updated", customer, "cus_7"],
    ["customer.deleted", customer, "cus_7"],
    ["invoice.paid", snapshot({ id: "in_1", object: "invoice", customer: "cus_7" }), "cus_7"],
    ["invoice.upcoming", snapshot({ object: "invoice", customer: null, customer_account: "acct_1" }), "acct_1"],
    ["customer.subscription.updated", snapshot({ id: "sub_1", customer: "cus_7" }), "cus_7"],
    [
      "payment_method.detached",
      snapshot({ id: "pm_1", customer: null }, { previous_attributes: { customer: "cus_7" } }),
      "cus_7",
    ],
    ["product.created", snapshot({ id: "prod_1", object: "product" }), "prod_1"],
    ["charge.succeeded", snapshot({ id: "ch_1", object: "charge", customer: null }), "ch_1"],
    ["charge.dispute.created", snapshot({ id: "dp_1", object: "dispute", charge: "ch_1" }), "dp_1"],
    ["balance.available", snapshot({ object: "balance", available: [] }), "balance"],
    ["v1.customer.updated", thin("cus_7", "customer"), "cus_7"],
    ["v1.invoice.paid", thin("in_1", "invoice"), "in_1"],
  ]) {
    const request = fromStripe({ id: `evt_${type}`, type, ...event });
    const { messages } = await manual.expect("stripe", request, [[`stripe:evt_${type}`, type, session]]);
    assert.equal(messages[0].body, request.body);
  }
  await manual.expect(
    "stripe",
    fromStripe({ id: "evt_test", type: "customer.created", livemode: false, ...customer }),
    [],
  );

  const original = { id: "evt_1", type: "invoice.paid", ...snapshot({ id: "in_1", customer: "cus_7" }) };
  const twin = { id: "evt_2", type: "v1.invoice.paid", snapshot_event: "evt_1", ...thin("in_1", "invoice") };
  await manual.expect("stripe-both", fromStripe(original), [["stripe-both:evt_1", "invoice.paid", "cus_7"]]);
  const fromThin = (event) => fromStripe(event, secrets.STRIPE_THIN_SECRET);
  await manual.expect("stripe-both", fromThin(twin), [["stripe-both:evt_1", "v1.invoice.paid", "in_1"]]);
  await manual.expect("stripe-both", fromThin({ ...twin, type: "v1.customer.updated" }), []);
});

async function fromGitHub(event, body) {
  const signature = await signGitHub(secrets.GITHUB_WEBHOOK_SECRET, body);
  return { body, headers: { "X-GitHub-Event": event, "X-GitHub-Delivery": "d1", "X-Hub-Signature-256": signature } };
}

test("GitHub", async () => {
  const repository = { repository: { id: 42 }, organization: { id: 5 }, sender: { id: 1, type: "User" } };
  for (const [event, payload, type, session] of [
    ["push", { ...repository, commits: [{ message: "m".repeat(1_100_000) }] }, "push", "42"],
    ["pull_request", { action: "opened", ...repository }, "pull_request.opened", "42"],
    ["installation", { action: "created", installation: { id: 9 }, sender: { id: 1 } }, "installation.created", "9"],
  ]) {
    const json = JSON.stringify(payload);
    const form = new URLSearchParams({ payload: json }).toString();
    for (const body of event === "push" ? [json] : [json, form]) {
      await manual.expect("github", await fromGitHub(event, body), [["github:d1", type, session]]);
    }
  }
  for (const event of ["ping", "issues"]) await manual.expect("github", await fromGitHub(event, "{}"), []);
  // The large event would slow down every later peek.
  await manual.forget("42");
});

test("a filter", async () => {
  const send = (draft, type) => {
    const payload = { action: "opened", pull_request: { draft }, repository: { id: 42 }, sender: { type } };
    return fromGitHub("pull_request", JSON.stringify(payload));
  };
  await manual.expect("pull-requests", await send(true, "User"), []);
  await manual.expect("pull-requests", await send(false, "Bot"), []);
  await manual.expect("pull-requests", await send(false, "User"), [["pull-requests:d1", "pull_request.opened", "42"]]);
});

test("GitLab", async () => {
  const secret = secrets.GITLAB_WEBHOOK_TOKEN;
  const headers = { "X-Gitlab-Token": secret, "Idempotency-Key": "k1", "X-Gitlab-Event-UUID": "u1" };
  const project = { id: 15 };
  for (const [payload, type, session] of [
    [{ object_kind: "push", event_name: "push", project_id: 15, user_id: 4, project }, "push", "15"],
    [{ object_kind: "merge_request", object_attributes: { action: "open" }, project }, "merge_request.open", "15"],
    [{ object_kind: "pipeline", object_attributes: { status: "success" }, project }, "pipeline", "15"],
    [{ object_kind: "build", project_id: 15 }, "build", "15"],
    [{ event_name: "user_add_to_group", group_id: 100, user_id: 64 }, "user_add_to_group", "group-100"],
    [{ event_name: "user_create", user_id: 41 }, "user_create", "user-41"],
  ]) {
    const request = { headers, body: JSON.stringify(payload) };
    const { messages } = await manual.expect("gitlab", request, [["gitlab:k1", type, session]]);
    assert.equal(messages[0].correlation_id, "u1");
  }
  const body = '{"object_kind": "push", "project_id": 15}';
  await manual.expect("gitlab", { body, headers: { "X-Gitlab-Token": secret } }, [
    [`gitlab:${sha256(body)}`, "push", "15"],
  ]);

  const signed = (time) => ({
    "webhook-id": "k1",
    "webhook-timestamp": time,
    "webhook-signature": new Webhook(secret).sign("k1", new Date(time * 1000), body),
  });
  await manual.expect("gitlab", { body, headers: signed(now()) }, [["gitlab:k1", "push", "15"]]);
  for (const [request, cause] of [
    [{ body, headers: {} }, /x-gitlab-token is missing/],
    [{ body, headers: { "X-Gitlab-Token": secret.slice(0, -1) } }, /does not match/],
    [{ body: `${body} `, headers: signed(now()) }, /no signature in the header webhook-signature/],
    [{ body, headers: signed(now() - 3600) }, /in the past/],
  ]) {
    assert.match((await manual.expect("gitlab", request, [], 403)).text, cause);
  }
});

test("Shopify", async () => {
  const secret = secrets.SHOPIFY_CLIENT_SECRET;
  const shopify = shopifyApi({
    apiKey: "key",
    apiSecretKey: secret,
    apiVersion: Object.values(ApiVersion)[0],
    hostName: "app.example",
    isEmbeddedApp: true,
    logger: { level: LogSeverity.Error },
  });
  const sign = async (prefix, topic, body, more = {}) => {
    const values = {
      "Hmac-Sha256": createHmac("sha256", secret).update(body).digest("base64"),
      Topic: topic,
      "Webhook-Id": "w1",
      "Event-Id": "e1",
      "Shop-Domain": "shop.example",
      "API-Version": "2026-07",
      "Triggered-At": "2026-07-01T00:00:00Z",
      ...more,
    };
    const headers = Object.fromEntries(Object.entries(values).map(([name, value]) => [prefix + name, value]));
    const rawRequest = new Request("https://app.example/", { method: "POST", headers });
    assert.equal((await shopify.webhooks.validate({ rawBody: body, rawRequest })).valid, true);
    return { headers, body };
  };
  const order = "820982911946154508";
  for (const [topic, body, session] of [
    ["orders/create", `{"id":${order},"customer":{"id":7}}`, order],
    ["orders/edited", `{"order_edit":{"id":1,"order_id":${order}}}`, order],
    ["refunds/create", `{"id":2,"order_id":${order}}`, order],
    ["fulfillments/update", `{"id":3,"order_id":${order}}`, order],
    ["order_transactions/create", `{"id":4,"order_id":${order}}`, order],
    ["customers/update", '{"id":7,"last_order_id":1}', "7"],
    ["customers/data_request", '{"shop_id":1,"customer":{"id":7},"data_request":{"id":9}}', "7"],
    ["customers/redact", '{"shop_id":1,"customer":{"id":7},"orders_to_redact":[1]}', "7"],
    ["customers_email_marketing_consent/update", '{"customer_id":7,"email_address":"a@example.com"}', "7"],
    ["draft_orders/update", '{"id":8,"order_id":null}', "8"],
    ["draft_orders/update", `{"id":8,"order_id":${order}}`, order],
    ["products/update", '{"id":5}', "5"],
    ["inventory_levels/update", '{"inventory_item_id":6,"location_id":1}', "6"],
    ["shop/redact", '{"shop_id":1,"shop_domain":"shop.example"}', "shop.example"],
  ]) {
    const request = await sign("X-Shopify-", topic, body);
    const [message] = (await manual.expect("shopify", request, [["shopify:w1", topic, session]])).messages;
    assert.deepEqual([message.body, message.correlation_id], [body, "e1"]);
    assert.deepEqual(message.headers, {
      EventTypeId: topic,
      SpragIngress: "shopify",
      "x-shopify-shop-domain": "shop.example",
      "x-shopify-api-version": "2026-07",
      "x-shopify-triggered-at": "2026-07-01T00:00:00Z",
    });
  }
  const product = "gid://shopify/Product/5";
  const event = await sign("Shopify-", "Product", "{}", { Action: "update", "Resource-Id": product });
  const { messages } = await manual.expect("shopify", event, [["shopify:w1", "Product.update", product]]);
  assert.equal(messages[0].headers["shopify-shop-domain"], "shop.example");

  await manual.expect("shopify", { ...(await sign("X-Shopify-", "shop/redact", "{}")), body: "{ }" }, [], 401);
  await manual.expect("shopify", { body: "{}" }, [], 401);
});

function fromSlack(body, headers = {}) {
  const signingSecret = secrets.SLACK_SIGNING_SECRET;
  const time = now();
  const signature = `v0=${createHmac("sha256", signingSecret).update(`v0:${time}:${body}`).digest("hex")}`;
  const signed = { "x-slack-signature": signature, "x-slack-request-timestamp": time };
  bolt.verifySlackRequest({ signingSecret, body, headers: signed });
  return { body, headers: { ...signed, ...headers } };
}

test("Slack", async () => {
  const token = "legacy-token";
  const expect = async (request, id, type, session, payload) => {
    const { text, messages } = await manual.expect("slack", request, [[`slack:${id}`, type, session]]);
    assert.equal(text, "");
    assert.equal(messages[0].content_type, "application/json");
    assert.deepEqual(JSON.parse(messages[0].body), { ...payload, token: "***" });
  };
  const json = { "Content-Type": "application/json" };
  const event = { token, type: "event_callback", team_id: "T1", event_id: "Ev1", event: { type: "app_mention" } };
  for (const retry of [{}, { "X-Slack-Retry-Num": "1", "X-Slack-Retry-Reason": "http_timeout" }]) {
    await expect(fromSlack(JSON.stringify(event), { ...json, ...retry }), "Ev1", "app_mention", "T1", event);
  }
  const limited = JSON.stringify({ token, type: "app_rate_limited", team_id: "T1", minute_rate_limited: 60 });
  await expect(fromSlack(limited, json), sha256(limited), "app_rate_limited", "T1", JSON.parse(limited));

  const command = { token, team_id: "T1", command: "/refund", text: 'order 17 & "ü" +1', trigger_id: "1.2.a" };
  await expect(fromSlack(new URLSearchParams(command).toString(), FORM), "1.2.a", "/refund", "T1", command);

  const team = { team: { id: "T1" }, trigger_id: "1.2.b" };
  for (const [type, members, session] of [
    ["block_actions", team, "T1"],
    ["view_submission", team, "T1"],
    ["shortcut", team, "T1"],
    ["message_action", team, "T1"],
    ["view_closed", { team: { id: "T1" }, view: { id: "V1" } }, "T1"],
    ["shortcut", { ...team, team: null, user: { id: "U1", team_id: "T2" } }, "T2"],
    ["shortcut", { ...team, team: null, enterprise: { id: "E1" } }, "E1"],
  ]) {
    const payload = { token, type, ...members };
    const body = new URLSearchParams({ payload: JSON.stringify(payload) }).toString();
    await expect(fromSlack(body, FORM), payload.trigger_id ?? sha256(body), type, session, payload);
  }

  const verification = JSON.stringify({ token, type: "url_verification", challenge: "3eZbrw" });
  assert.equal((await manual.expect("slack", fromSlack(verification), [])).text, "3eZbrw");
  await manual.expect("slack", { body: verification }, [], 401);
  const sslCheck = `ssl_check=1&token=${token}&command=%2Frefund`;
  assert.equal((await manual.expect("slack", { body: sslCheck, headers: FORM }, [])).text, "");
  await manual.expect("slack", { body: sslCheck.replace("=1", "=0"), headers: FORM }, [], 401);
});

test("every example is covered", () => manual.finish());
