// The other providers in docs/connect/incoming-webhooks.md, read from the page. Twilio's library signs its requests;
// the others are signed with node:crypto, as their providers' documentation describes.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { after, before, test } from "node:test";

import twilio from "twilio";

import { Manual, now, sha256 } from "./host.mjs";

const manual = new Manual();
const { secrets } = manual;
const hmac = (secret, text) => createHmac("sha256", secret).update(text).digest("hex");

before(() => manual.start("otherProviders"));
after(() => manual.host.stop());

/** Returns the messages as [type, session, body], and requires that no two requests or events share an id. */
async function sendTwice(name, request, status) {
  const first = await manual.send(name, request);
  const second = await manual.send(name, request);
  assert.deepEqual([first.status, second.status], [status, status]);
  const ids = [...first.messages, ...second.messages].map((message) => message.message_id);
  assert.equal(new Set(ids).size, 2 * first.messages.length);
  return first.messages.map((message) => [message.headers.EventTypeId, message.session, message.body]);
}

test("the first example prints what the page shows", async () => {
  const messages = await manual.runShellExample();
  const element = '{"id": "EV2", "resource_type": "payments", "action": "confirmed", "links": {"payment": "PM1"}}';
  assert.deepEqual(
    messages.map((message) => [message.headers.EventTypeId, message.session, message.content_type, message.body]),
    [["payments.confirmed", "PM1", "application/json", element]],
  );
});

test("WhatsApp", async () => {
  const handshake = (mode, token) => `whatsapp?hub.mode=${mode}&hub.challenge=1158201444&hub.verify_token=${token}`;
  const get = { method: "GET" };
  assert.equal((await manual.expect(handshake("subscribe", secrets.META_VERIFY_TOKEN), get, [])).text, "1158201444");
  await manual.expect(handshake("subscribe", secrets.META_APP_SECRET), get, [], 403);
  await manual.expect(handshake("other", secrets.META_VERIFY_TOKEN), get, [], 400);

  const change = (number, value) => ({ field: "messages", value: { metadata: { phone_number_id: number }, ...value } });
  const status = (name) => ({ id: "wamid.3", status: name, recipient_id: "1555" });
  const messages = [
    { id: "wamid.1", from: "1555", type: "text" },
    { id: "wamid.2", from_user_id: "US.16", type: "image" },
  ];
  const update = { field: "account_update", value: { event: "VERIFIED_ACCOUNT" } };
  const entry = [
    { id: "A1", changes: [change("P1", { statuses: [status("sent"), status("read")] }), change("P2", { messages })] },
    { id: "A2", time: 1739321024, changes: [update] },
  ];
  const body = JSON.stringify({ object: "whatsapp_business_account", entry });
  const headers = { "X-Hub-Signature-256": `sha256=${hmac(secrets.META_APP_SECRET, body)}` };
  // Stored ids depend on this layout.
  const context = sha256(`${sha256('\n"object":"whatsapp_business_account"')}\n"id":"A2","time":1739321024`);
  const updateHash = sha256(`${context}\n"changes"\n${JSON.stringify(update)}`);
  const result = await manual.expect("whatsapp", { body, headers }, [
    ["whatsapp:wamid.3.sent", "status.sent", "1555"],
    ["whatsapp:wamid.3.read", "status.read", "1555"],
    ["whatsapp:wamid.1", "message.text", "1555"],
    ["whatsapp:wamid.2", "message.image", "US.16"],
    [`whatsapp:${updateHash}`, "account_update", "A2"],
  ]);
  const numbers = result.messages.map((message) => message.headers["phone-number-id"]);
  assert.deepEqual(numbers, ["P1", "P1", "P2", "P2", undefined]);
});

test("Microsoft Graph", async () => {
  const token = "Validation: Testing <client> reachability & more";
  const handshake = await manual.expect(`graph?${new URLSearchParams({ validationToken: token })}`, {}, []);
  assert.deepEqual([handshake.text, handshake.headers.get("content-type")], [token, "text/plain; charset=utf-8"]);

  const events = (clientState) => [
    { subscriptionId: "S1", clientState, changeType: "updated", resource: "me/drive/root" },
    { subscriptionId: "S2", clientState, lifecycleEvent: "reauthorizationRequired" },
  ];
  const valid = events(secrets.GRAPH_CLIENT_STATE);
  const stored = events("***").map((event) => JSON.stringify(event));
  assert.deepEqual(await sendTwice("graph", { body: JSON.stringify({ value: valid }) }, 202), [
    ["updated", "S1", stored[0]],
    ["reauthorizationRequired", "S2", stored[1]],
  ]);
  for (const value of [[], events("wrong"), [...valid, { changeType: "deleted" }]]) {
    await manual.expect("graph", { body: JSON.stringify({ value }) }, [], 403);
  }
});

test("Azure Event Grid", async () => {
  const path = `grid?code=${secrets.EVENT_GRID_CODE}`;
  const validationCode = '512d38b6-"\\';
  const validation = {
    headers: { "aeg-event-type": "SubscriptionValidation" },
    body: JSON.stringify([{ eventType: "Microsoft.EventGrid.SubscriptionValidationEvent", data: { validationCode } }]),
  };
  const response = await manual.expect(path, validation, []);
  assert.equal(response.headers.get("content-type"), "application/json");
  assert.deepEqual(JSON.parse(response.text), { validationResponse: validationCode });
  const options = { method: "OPTIONS", headers: { "WebHook-Request-Origin": "eventgrid.azure.net" } };
  assert.equal((await manual.expect(path, options, [])).headers.get("webhook-allowed-origin"), "eventgrid.azure.net");
  for (const request of [validation, options]) await manual.expect("grid?code=wrong", request, [], 403);

  const native = [1, 2].map((id) => ({ id: `e${id}`, eventType: "BlobCreated", subject: `/blobs/${id}` }));
  await manual.expect(path, { body: JSON.stringify(native) }, [
    ["grid:e1", "BlobCreated", "/blobs/1"],
    ["grid:e2", "BlobCreated", "/blobs/2"],
  ]);
  const cloudEvent = { specversion: "1.0", id: "e3", type: "BlobDeleted", source: "/accounts/1" };
  for (const body of [cloudEvent, [cloudEvent]]) {
    await manual.expect(path, { body: JSON.stringify(body) }, [["grid:e3", "BlobDeleted", "/accounts/1"]]);
  }
});

test("Dropbox", async () => {
  const handshake = await manual.expect("dropbox?challenge=abc123", { method: "GET" }, []);
  assert.deepEqual([handshake.text, handshake.headers.get("x-content-type-options")], ["abc123", "nosniff"]);
  const body = '{"list_folder": {"accounts": ["dbid:A", "dbid:B"]}, "delta": {"users": [1, 2]}}';
  const headers = { "X-Dropbox-Signature": hmac(secrets.DROPBOX_APP_SECRET, body) };
  assert.deepEqual(await sendTwice("dropbox", { body, headers }, 200), [
    ["FilesChanged", "dbid:A", '"dbid:A"'],
    ["FilesChanged", "dbid:B", '"dbid:B"'],
  ]);
});

test("Zoom", async () => {
  const secret = secrets.ZOOM_SECRET_TOKEN;
  const sign = (event, payload) => {
    const body = JSON.stringify({ event, payload, event_ts: 1 });
    const time = now();
    const signature = `v0=${hmac(secret, `v0:${time}:${body}`)}`;
    return { body, headers: { "x-zm-request-timestamp": time, "x-zm-signature": signature } };
  };
  const plainToken = "qgg8vlvZRS6UYooatFL8Aw";
  const validation = sign("endpoint.url_validation", { plainToken });
  const { text } = await manual.expect("zoom", validation, []);
  assert.deepEqual(JSON.parse(text), { plainToken, encryptedToken: hmac(secret, plainToken) });
  await manual.expect("zoom", { body: validation.body }, [], 403);
  for (const [event, payload, session] of [
    ["meeting.started", { account_id: "A1", object: { id: "1234567890" } }, "1234567890"],
    ["app_deauthorized", { account_id: "A1" }, "A1"],
  ]) {
    const request = sign(event, payload);
    await manual.expect("zoom", request, [[`zoom:${sha256(request.body)}`, event, session]]);
  }
});

test("Twitch", async () => {
  const sign = (kind, members) => {
    const subscription = { id: "s1", type: "channel.follow", condition: { broadcaster_user_id: "12826" } };
    const body = JSON.stringify({ subscription, ...members });
    const time = new Date().toISOString().replace("Z", "123456Z");
    const headers = {
      "Twitch-Eventsub-Message-Id": "m1",
      "Twitch-Eventsub-Message-Type": kind,
      "Twitch-Eventsub-Message-Timestamp": time,
      "Twitch-Eventsub-Message-Signature": `sha256=${hmac(secrets.TWITCH_EVENTSUB_SECRET, `m1${time}${body}`)}`,
    };
    return { body, headers };
  };
  const verification = sign("webhook_callback_verification", { challenge: "pogchamp" });
  assert.equal((await manual.expect("twitch", verification, [])).text, "pogchamp");
  for (const kind of ["notification", "revocation"]) {
    await manual.expect("twitch", sign(kind, {}), [["twitch:m1", `${kind}.channel.follow`, "12826"]], 204);
  }
});

test("Twilio", async () => {
  const sign = (path, fields) => {
    const url = `https://hooks.example.com/ingress/${path}`;
    const signature = twilio.getExpectedTwilioSignature(secrets.TWILIO_AUTH_TOKEN, url, fields);
    return { body: new URLSearchParams(fields), headers: { "X-Twilio-Signature": signature } };
  };
  const incoming = { To: "+1555", Body: "Zoë & co = 1", SmsStatus: "received", MessageSid: "SM1", ToCity: "" };
  const result = await manual.expect("twilio", sign("twilio", incoming), [["twilio:SM1", "sms.received", "SM1"]]);
  assert.deepEqual([result.text, result.headers.get("content-type")], ["<Response/>", "text/xml"]);
  assert.deepEqual(JSON.parse(result.messages[0].body), incoming);
  const path = "twilio?order=7";
  for (const status of ["sent", "delivered"]) {
    const request = sign(path, { MessageStatus: status, SmsStatus: status, MessageSid: "SM2" });
    await manual.expect(path, request, [[`twilio:SM2.${status}`, `sms.${status}`, "SM2"]]);
    await manual.expect("twilio?order=8", request, [], 403);
  }
  await manual.expect("twilio", { ...sign("twilio", {}), body: '{"MessageSid": "SM3"}' }, [], 403);
});

test("every example is covered", () => manual.finish());
