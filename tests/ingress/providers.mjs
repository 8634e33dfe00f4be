// Signature schemes and the settings that the manual has no example for. The Shopify and Slack ingresses spell out
// their settings, as existing configurations do. Their ids, sessions, bodies and responses must not change.
// No endpoint reads the queues, so the tests can inspect the stored messages.

import assert from "node:assert/strict";
import { createHmac, randomBytes } from "node:crypto";
import { after, before, test } from "node:test";

import { sign as signGitHub } from "@octokit/webhooks-methods";
import { Webhook } from "standardwebhooks";
import Stripe from "stripe";

import { Host, now, sha256 } from "./host.mjs";

const HOUR = 3600;
const [SECRET, OLD_SECRET, WRONG_SECRET] = [0, 1, 2].map(() => `whsec_${randomBytes(32).toString("base64")}`);

const INGRESSES = {
  stripe: `verify = "stripe"
    livemode = "both"
    session_from = "json:/data/object/customer"`,
  github: `verify = "github"
    session_from = ["text:{json:/repository/id}-{json:/issue/number}", "json:/repository/id"]`,
  strict: `verify = "github"
    id_from = "body-hash"
    types = ["issues.*", "ping"]`,
  standard: `verify = "standard-webhooks"`,
  svix: `verify = "svix"`,
  shopify: `verify = { header = "X-Shopify-Hmac-Sha256", encoding = "base64" }
    type_from = "header:X-Shopify-Topic"
    id_from = "header:X-Shopify-Webhook-Id"
    session_from = "json:/id"
    headers = ["X-Shopify-Shop-Domain"]`,
  slack: `verify.header = "X-Slack-Signature"
    verify.prefix = "v0="
    verify.timestamp_header = "X-Slack-Request-Timestamp"
    verify.signed_content = "v0:{timestamp}:{body}"
    type_from = "json:/event/type"
    id_from = "json:/event_id"
    challenge_from = "json:/challenge"`,
  custom: `verify.header = "Signature"
    verify.algorithm = "sha512"
    verify.prefix = "HMAC "
    verify.timestamp_header = "Time"
    verify.signed_content = "{timestamp}{body}"
    type_from = "text:Custom"
    id_from = "json:/items/1/a~1b"`,
  bearer: `verify = { token = "header:Authorization", prefix = "Bearer " }
    type_from = "text:{query:kind}.{bool:/live}"
    id_from = "body-hash"
    session_from = ["json:/customer", "text:none"]
    properties = { live = "json:/live" }
    redact = "json:/users/*/key"
    accepted = { status = 201, body = '<ok id="{json:/id}"/>', content_type = "text/xml", headers.X-Id = "{json:/id}" }
    rejected = { status = 404, body = "" }
    handshake = [{ method = "HEAD" }]`,
  basic: `verify = { token = "header:Authorization", prefix = "Basic ", encoding = "base64" }
    type_from = "text:Form"
    id_from = "body-hash"
    rejected = { status = 401, headers.WWW-Authenticate = "Basic realm=hooks" }`,
  raw: `verify = { token = "form:token" }
    type_from = "form:kind"
    id_from = "form:id"
    form = "raw"`,
  outer: `verify = { token = "parent:/token" }
    split = ["json:/deleted", "json:/created"]
    type_from = ["array", "text:Change"]
    id_from = "body-hash"`,
};

let host;

before(async () => {
  const sections = Object.entries(INGRESSES).map(
    ([name, keys]) => `[[queue]]\nname = "${name}"\nduplicate_window = "7d"
      [[ingress]]\nname = "${name}"\nentity = "${name}"\nsecret = ["env:SECRET", "env:OLD_SECRET"]\n${keys}\n`,
  );
  const idle = `[[queue]]\nname = "idle"\n[[endpoint]]\nname = "idle"\nsource.queue = "idle"`;
  host = await Host.start(`${sections.join("")}${idle}`, { SECRET, OLD_SECRET });
});

after(() => host.stop());

const hmac = (algorithm, content, encoding) => createHmac(algorithm, SECRET).update(content).digest(encoding);
const post = (name, headers, body) => host.request(name, { headers, body });
const peek = (name) => host.peek(name);

/** Returns `accepted`, `ignored` or an error code. */
async function deliver(name, headers, body) {
  const response = await post(name, headers, body);
  const { status, code } = await response.json();
  assert.equal(response.status, code ? status : 200);
  return code ?? status;
}

async function stored(name) {
  return (await peek(name)).map((it) => [it.message_id, it.headers.EventTypeId, it.session, it.body]);
}

test("Stripe", async () => {
  const event = { id: "evt_1", type: "invoice.paid", data: { object: { customer: "cus_1", name: "Zoë 🧾" } } };
  const payload = JSON.stringify(event, null, 2);
  const header = (secret, timestamp = now()) =>
    Stripe.webhooks.generateTestHeaderString({ payload, secret, timestamp });
  const send = (signature, body = payload) => deliver("stripe", { "Stripe-Signature": signature }, body);
  for (const refused of [header(WRONG_SECRET), header(SECRET, now() - HOUR), header(SECRET, now() + HOUR)]) {
    assert.equal(await send(refused), "SPR0245");
  }
  assert.equal(await send(header(SECRET).replace("v1=", "v0=")), "SPR0245");
  assert.equal(await send(header(SECRET), JSON.stringify(event)), "SPR0245");
  assert.deepEqual(await stored("stripe"), []);

  const time = now();
  const both = `${header(WRONG_SECRET, time)},${header(SECRET, time).split(",")[1]},v0=00`;
  for (const accepted of [header(SECRET), header(OLD_SECRET), both]) assert.equal(await send(accepted), "accepted");
  assert.deepEqual(await stored("stripe"), [["stripe:evt_1", "invoice.paid", "cus_1", payload]]);
});

async function deliverGitHub(name, event, id, body, secret = SECRET) {
  const signature = await signGitHub(secret, body);
  return deliver(name, { "X-GitHub-Event": event, "X-GitHub-Delivery": id, "X-Hub-Signature-256": signature }, body);
}

test("GitHub", async () => {
  const issue = JSON.stringify({ action: "opened", issue: { number: 7 }, repository: { id: 42 } });
  const form = new URLSearchParams({ payload: JSON.stringify({ ref: "a b+c&d", repository: { id: 42 } }) }).toString();
  assert.equal(await deliverGitHub("github", "issues", "d0", issue, WRONG_SECRET), "SPR0245");
  assert.equal(await deliverGitHub("github", "ping", "d1", '{"zen":"Keep it simple."}'), "ignored");
  assert.equal(await deliverGitHub("github", "issues", "d2", issue), "accepted");
  assert.equal(await deliverGitHub("github", "issues", "d2", issue), "accepted");
  assert.equal(await deliverGitHub("github", "push", "d3", form), "accepted");
  assert.deepEqual(await stored("github"), [
    ["github:d2", "issues.opened", "42-7", issue],
    ["github:d3", "push", "42", form],
  ]);

  assert.equal(await deliverGitHub("strict", "issues", "d4", issue), "accepted");
  assert.equal(await deliverGitHub("strict", "issues", "replayed", issue), "accepted");
  assert.equal(await deliverGitHub("strict", "push", "d5", form), "ignored");
  assert.equal(await deliverGitHub("strict", "ping", "d6", "{}"), "accepted");
  assert.deepEqual(
    (await stored("strict")).map(([, type]) => type),
    ["issues.opened", "ping"],
  );
});

for (const [name, vendor] of Object.entries({ standard: "webhook", svix: "svix" })) {
  test(`Standard Webhooks with ${vendor}-* headers`, async () => {
    const body = '{"type": "user.created", "data": {}}';
    const send = (secrets, { time = now(), id = "msg_1" } = {}) => {
      const signatures = secrets.map((secret) => new Webhook(secret).sign("msg_1", new Date(time * 1000), body));
      const headers = {
        [`${vendor}-id`]: id,
        [`${vendor}-timestamp`]: time,
        [`${vendor}-signature`]: ["v1a,AAAA", ...signatures].join(" "),
      };
      return deliver(name, headers, body);
    };
    assert.equal(await send([WRONG_SECRET]), "SPR0245");
    assert.equal(await send([SECRET], { time: now() - HOUR }), "SPR0245");
    assert.equal(await send([SECRET], { id: "msg_2" }), "SPR0245");
    assert.equal(await send([SECRET]), "accepted");
    assert.equal(await send([WRONG_SECRET, OLD_SECRET]), "accepted");
    assert.deepEqual(await stored(name), [[`${name}:msg_1`, "user.created", null, body]]);
  });
}

test("Shopify's scheme", async () => {
  const body = '{"id":820982911946154508}';
  const headers = {
    "X-Shopify-Hmac-Sha256": hmac("sha256", body, "base64"),
    "X-Shopify-Topic": "orders/create",
    "X-Shopify-Webhook-Id": "e1",
    "X-Shopify-Shop-Domain": "shop.example",
  };
  assert.equal(await deliver("shopify", headers, `${body} `), "SPR0245");
  assert.equal((await post("shopify", {}, body)).status, 403);
  assert.equal(await deliver("shopify", headers, body), "accepted");
  assert.deepEqual(await stored("shopify"), [["shopify:e1", "orders/create", "820982911946154508", body]]);
  assert.deepEqual((await peek("shopify"))[0].headers, {
    EventTypeId: "orders/create",
    SpragIngress: "shopify",
    "x-shopify-shop-domain": "shop.example",
  });
});

test("Slack's scheme", async () => {
  const sign = (body, time = now()) => ({
    "X-Slack-Request-Timestamp": time,
    "X-Slack-Signature": `v0=${hmac("sha256", `v0:${time}:${body}`, "hex")}`,
  });
  const challenge = '{"type":"url_verification","challenge":"3eZbrw"}';
  assert.equal(await deliver("slack", sign(challenge, now() - HOUR), challenge), "SPR0245");
  assert.equal(await (await post("slack", sign(challenge), challenge)).text(), "3eZbrw");
  const body = '{"event_id":"Ev1","event":{"type":"app_mention"}}';
  assert.equal(await deliver("slack", sign(body), body), "accepted");
  const command = "token=t&command=%2Frefund";
  assert.equal(await deliver("slack", sign(command), command), "accepted");
  assert.deepEqual(await stored("slack"), [
    ["slack:Ev1", "app_mention", null, body],
    [`slack:${sha256(command)}`, "unknown", null, command],
  ]);
});

test("timestamps in milliseconds and RFC 3339", async () => {
  const body = '{"items":[{},{"a/b":5}]}';
  const send = (time) =>
    deliver("custom", { Time: time, Signature: `HMAC ${hmac("sha512", time + body, "hex")}` }, body);
  for (const time of [Date.now(), new Date().toISOString()]) assert.equal(await send(time), "accepted");
  for (const time of [Date.now() - HOUR * 1000, "2001-01-01T00:00:00Z", "-9223372036854775808", "soon"]) {
    assert.equal(await send(time), "SPR0245");
  }
  assert.deepEqual(await stored("custom"), [["custom:5", "Custom", null, body]]);
});

test("a bearer token, query parameters, booleans and responses that quote the request", async () => {
  const body = '{"id": "a<&\\"", "live": false, "customer": false, "users": [{"key": 1}, {"key": "b", "key": "c"}]}';
  const send = (token) => post("bearer?kind=a+b%2F", { Authorization: `Bearer ${token}` }, body);
  const rejected = await send(WRONG_SECRET);
  assert.deepEqual([rejected.status, rejected.headers.get("content-type"), await rejected.text()], [404, null, ""]);
  const accepted = await send(OLD_SECRET);
  assert.deepEqual(
    [accepted.status, accepted.headers.get("content-type"), accepted.headers.get("x-id"), await accepted.text()],
    [201, "text/xml", 'a<&"', '<ok id="a&lt;&amp;&quot;"/>'],
  );
  const redacted = body.replace(/"key": [^,}]+/g, '"key": "***"');
  assert.deepEqual(await stored("bearer"), [[`bearer:${sha256(body)}`, "a b/.false", "none", redacted]]);
  assert.equal((await peek("bearer"))[0].headers.live, "false");
  assert.equal((await host.request("bearer", { method: "HEAD" })).status, 200);
  assert.equal((await host.request("bearer", { method: "GET" })).status, 405);
});

test("basic authentication", async () => {
  const challenge = await post("basic", {}, "a=1");
  assert.deepEqual([challenge.status, challenge.headers.get("www-authenticate")], [401, "Basic realm=hooks"]);
  assert.equal(await deliver("basic", { Authorization: `Basic ${btoa(WRONG_SECRET)}` }, "a=1"), "SPR0245");
  assert.equal(await deliver("basic", { Authorization: `Basic ${btoa(SECRET)}` }, "a=1"), "accepted");
  assert.deepEqual(await stored("basic"), [[`basic:${sha256("a=1")}`, "Form", null, "a=1"]]);
});

test("a raw form keeps every byte except its token", async () => {
  const form = (token) => `name=Zo%EB+%2b&token=${token}&kind=signup&id=1&t%6Fken=${token}`;
  assert.equal(await deliver("raw", {}, form("")), "SPR0245");
  assert.equal(await deliver("raw", {}, form(encodeURIComponent(SECRET))), "accepted");
  assert.deepEqual(await stored("raw"), [["raw:1", "signup", null, form("***")]]);
});

test("a batch keeps equal events, the order of its text and an unexpected shape", async () => {
  const send = (members, token = SECRET) => deliver("outer", {}, `{"token": "${token}", ${members}}`);
  assert.equal(await send('"created": [1]', WRONG_SECRET), "SPR0245");
  assert.equal(await send('"created": []'), "ignored");
  for (let attempt = 0; attempt < 2; attempt++) {
    assert.equal(await send('"created": [1.0, 1.0], "deleted": [ {"token" : 1e400} ]'), "accepted");
  }
  assert.equal(await send('"created": null'), "accepted");
  const bodies = (await peek("outer")).map((message) => message.body);
  assert.deepEqual(bodies, ["1.0", "1.0", '{"token" : 1e400}', '{"token": "***", "created": null}']);
});

test("equal elements are different events in another array or beside other members", async () => {
  const earlier = (await peek("outer")).length;
  for (const members of [
    '"created": [7]',
    '"deleted": [7]',
    '"account": "b", "created": [7]',
    '"created": {"id": 8}, "deleted": []',
    // A redelivery in another batch.
    '"created": [7, 9], "deleted": [7]',
  ]) {
    assert.equal(await deliver("outer", {}, `{"token": "${SECRET}", ${members}}`), "accepted");
  }
  const events = (await stored("outer")).slice(earlier).map(([, type, , body]) => `${type} ${body}`);
  assert.deepEqual(events, ["created 7", "deleted 7", "created 7", 'created {"id": 8}', "created 9"]);
});

test("no secret is logged", async () => {
  await host.stop();
  assert.match(host.log, /refused a request/);
  for (const secret of [SECRET, OLD_SECRET, WRONG_SECRET]) assert.ok(!host.log.includes(secret), host.log);
});
