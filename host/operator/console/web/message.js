// What a message carries. Payloads may be private: they are in the document only after a click, and what is configured to be hidden stays hidden.

import { get, may, post } from "./api.js";
import { show } from "./dialog.js";
import { button, code, facts, h, link, plural, problem, segment, sessionLink, text, time } from "./dom.js";
import { indentJson } from "./json.js";
import { eventTitle } from "./names.js";

const payload = (label, body) => h("pre", { tabindex: "0", "aria-label": label }, indentJson(body));

export const unmasked = async (event) => (await post(`events/${segment(event.event_id)}/export`, { endpoint: event.endpoint, unmasked: true })).message;

// An owner may ask for what is hidden, which the audit notes. `event`: whose message it is, if that is known.
function hidden(event, view) {
  if (!view.masked.length) return "";
  const what = view.masked.includes("$") ? "The payload is hidden by configuration. " : `Hidden by configuration: ${view.masked.join(", ")}. `;
  if (!event) return h("p", { class: "hint" }, what);
  const whole = h("div", {});
  const reveal = button("Show unmasked", async () => {
    try {
      const message = await unmasked(event);
      whole.replaceChildren(payload("Unmasked payload", message.body ?? message.body_base64 ?? JSON.stringify(message.body_value)));
    } catch (error) {
      whole.replaceChildren(problem(error));
    }
  }, { disabled: !may("owner"), title: may("owner") ? "Recorded in the audit log" : "Requires the owner role" });
  return [h("p", { class: "hint" }, what, reveal), whole];
}

function content(event, view) {
  const shown = view.body ?? view.body_base64;
  return [
    shown === null ? !view.masked.length && h("p", { class: "hint" }, "The message has no body.") : payload("Payload", shown),
    view.body === null && shown !== null && h("p", { class: "hint" }, "Not text; shown in base64."),
    hidden(event, view),
    Object.keys(view.headers).length > 0 && facts(Object.entries(view.headers).map(([name, value]) => [name, typeof value === "string" ? value : JSON.stringify(value)])),
  ];
}

export function message(event, view) {
  const body = h("div", { class: "payload" });
  const ask = button(`Show the payload (${plural(view.body_bytes, "byte")})`, () => {
    body.replaceChildren(h("div", { class: "payload" }, content(event, view), button("Hide", () => body.replaceChildren(ask))));
  });
  body.append(may("operator") ? ask : h("p", { class: "hint" }, `The body (${plural(view.body_bytes, "byte")}) and the headers' values require the operator role.`));
  return h("div", {}, facts([
    ["Message id", code(view.message_id)], ["Subject", text(view.subject)], ["Content type", text(view.content_type)],
    ["Correlation", view.correlation_id ? link("events", { correlation: view.correlation_id }, code(view.correlation_id)) : text(null)], ["Reply to", text(view.reply_to)],
  ]), body);
}

// A button that looks at a message where it lies, without taking it. `part`: of its entity.
export const look = (part, it) => button("View", async () => {
  const place = h("div", { class: "stack" }, h("p", { class: "hint" }, "Loading…"));
  show(eventTitle(it), place);
  try {
    const { items: [found] } = await get("peek", { entity: it.entity, part, after: `0:${it.sequence_number}`, limit: 1 });
    place.replaceChildren(found?.sequence_number === it.sequence_number
      ? h("div", { class: "stack" }, facts([["Queue", it.entity], ["Number", String(it.sequence_number)], ["Type", it.event_type], ["Session", sessionLink(it.session)], ["Enqueued", time(it.enqueued_at)]]), message(null, found))
      : problem({ title: "Message not found", message: "It was received, replayed or cancelled since the list was loaded." }));
  } catch (error) {
    place.replaceChildren(problem(error));
  }
}, { "aria-label": `View ${it.event_id}` });
