// A form that makes a call or runs a query. The reply is shown as text, whatever its content type is.

import { ask, get, may, randomKey, search } from "../api.js";
import { badge, button, code, eventLink, facts, h, heading, plural, problem, segment, text } from "../dom.js";
import { indentJson } from "../json.js";

/** @typedef {Record<string, string>} Fields */
/** @typedef {{id: string, endpoint: string}} Call */

const HANDLER_FAILED = "SPR0230";

/** @type {Fields} */
const WAITING = {
  pending: "The message is queued or running.",
  parked: "The message is parked, because an earlier message blocks its session.",
  retrying: "A run failed, and a retry is scheduled.",
  "handed-off": "The handler handed the work off.",
};

/** @type {(label: string, body: string, style?: string) => HTMLElement} */
const block = (label, body, style) => h("pre", { class: style, tabindex: "0", "aria-label": label }, body);

/** @type {(label: string, name: string, tag: string, attributes: object, ...children: unknown[]) => HTMLElement} */
const field = (label, name, tag, attributes, ...children) =>
  h(
    "div",
    { class: "field" },
    h("label", { for: `call-${name}` }, label),
    h(tag, { id: `call-${name}`, name, spellcheck: "false", autocomplete: "off", ...attributes }, ...children),
  );

/** Says so if the answer belongs to an earlier request with the same id. @param {Headers | undefined} headers */
function repeatNotice(headers) {
  if (!headers?.has("sprag-repeated")) return "";
  const differs = headers.get("sprag-body-differs") === "true";
  const body = differs ? " That request had another body, and yours was ignored." : "";
  const sentence = `This id was used before, so nothing ran. This is the answer to the earlier request.${body}`;
  return h("p", { class: `standing ${differs ? "bad" : "warn"}` }, sentence);
}

/** @param {string} body */
function isJson(body) {
  try {
    JSON.parse(body);
    return true;
  } catch {
    return false;
  }
}

/** @param {ArrayBuffer} bytes */
function replyBody(bytes) {
  try {
    return [block("Reply", indentJson(new TextDecoder("utf-8", { fatal: true }).decode(bytes)))];
  } catch {
    const binary = Array.from(new Uint8Array(bytes), (byte) => String.fromCharCode(byte)).join("");
    return [block("Reply", btoa(binary)), h("p", { class: "hint" }, "Not text; shown in base64.")];
  }
}

/** @type {(status: string, call: Call | null, pairs: unknown[], ...details: unknown[]) => HTMLElement} */
const card = (status, call, pairs, ...details) =>
  h(
    "section",
    { class: "card", "aria-label": "Answer" },
    facts([["Status", badge(status)], call && ["Event", eventLink(call.id, call.endpoint)], ...pairs]),
    ...details,
  );

/**
 * @param {Response} response
 * @param {Call | null} call
 * @param {(location: string) => void} resume
 */
async function showResponse(response, call, resume) {
  if (response.status === 204) return card("completed", call, [], h("p", {}, "The handler did not reply."));
  if (response.status === 202) {
    const { status, location } = await response.json();
    const wait = button("Keep waiting", () => resume(location.replace(/^\/api\//, "")));
    return card(status, call, [], h("p", {}, `No answer yet. ${WAITING[status]}`), h("div", {}, wait));
  }
  const bytes = await response.arrayBuffer();
  const pairs = [
    ["Reply type", text(decodeURIComponent(response.headers.get("sprag-reply-type") ?? ""))],
    ["Content type", text(response.headers.get("content-type"))],
    ["Size", plural(bytes.byteLength, "byte")],
  ];
  return card("completed", call, pairs, replyBody(bytes));
}

/**
 * @param {HTMLElement} main
 * @param {{query: Fields}} route
 * @param {{signal: AbortSignal, over: boolean}} life
 */
export function call(main, { query }, life) {
  const result = h("div", { "aria-live": "polite" });
  const refusal = may("operator") ? null : "Requires the operator role";
  const submit = h("button", { type: "submit", class: "primary", disabled: refusal !== null, title: refusal });
  /** A call whose response was lost keeps its id, so that submitting it again does not run it twice. */
  let unanswered = { request: "", id: "" };

  /** @type {(path: string, options: object, sent: Call | null) => Promise<void>} */
  const send = async (path, options, sent) => {
    submit.disabled = true;
    result.replaceChildren(h("p", { class: "hint" }, "Waiting for the answer…"));
    let isLost = false;
    try {
      const response = await ask(path, { ...options, signal: life.signal });
      const answer = await showResponse(response, sent, (location) => send(location, {}, sent));
      result.replaceChildren(repeatNotice(response.headers), answer);
    } catch (/** @type {any} */ error) {
      if (life.over) return;
      isLost = !(error.status > 0 && error.status < 500);
      if (error.code === HANDLER_FAILED) {
        const { outcome, kind, text: cause } = error.problem;
        const answer = card(outcome, sent, [["Kind", code(kind)]], block("Failure", cause, "error"));
        result.replaceChildren(repeatNotice(error.headers), answer);
      } else {
        result.replaceChildren(problem(error));
      }
    }
    if (!isLost) unanswered = { request: "", id: "" };
    submit.disabled = false;
  };

  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    const fields = /** @type {Fields} */ (Object.fromEntries(new FormData(form)));
    const { entity, endpoint, type, session } = fields;
    // FormData would turn the line ends into CRLF.
    const body = form.elements.body.value;
    const headers = { "content-type": isJson(body) ? "application/json" : "text/plain; charset=utf-8" };
    const options = { method: "POST", ...(body && { body, headers }) };
    if (fields.mode === "query") return send(`query/${segment(endpoint)}${search({ type, session })}`, options, null);
    const request = JSON.stringify(fields);
    if (unanswered.request !== request) unanswered = { request, id: fields.id || randomKey() };
    const { id } = unanswered;
    return send(`call/${segment(entity)}${search({ type, session, id, endpoint })}`, options, { id, endpoint });
  };

  /** Shows the fields of the selected mode. */
  const adapt = () => {
    const isQuery = form.elements.mode.value === "query";
    for (const control of [form.elements.entity, form.elements.id]) {
      control.disabled = isQuery;
      control.parentElement.hidden = isQuery;
    }
    form.elements.endpoint.required = isQuery;
    form.elements.endpoint.placeholder = isQuery ? "" : "Optional";
    submit.textContent = isQuery ? "Query" : "Call";
  };

  const modes = [
    h("option", { value: "call" }, "Call"),
    h("option", { value: "query", selected: query.mode === "query" }, "Query"),
  ];
  const [entities, endpoints] = ["entities", "endpoints"].map((name) => h("datalist", { id: `call-${name}` }));
  const form = h(
    "form",
    { class: "card call", "aria-label": "Call or query", onsubmit },
    h(
      "div",
      { class: "fields" },
      field("Mode", "mode", "select", { onchange: adapt }, modes),
      field("Queue or topic", "entity", "input", { required: true, list: entities.id, value: query.entity }),
      field("Endpoint", "endpoint", "input", { list: endpoints.id, value: query.endpoint }),
      field("Type", "type", "input", { required: true, value: query.type }),
      field("Session", "session", "input", { value: query.session }),
      field("Message id", "id", "input", { placeholder: "A new id" }),
    ),
    field("Body", "body", "textarea", { rows: 6 }),
    h("div", {}, submit),
    entities,
    endpoints,
  );
  adapt();
  const about =
    "A call sends a durable message and waits for its reply. A query reads committed data and changes nothing.";
  main.append(heading("Call or query", about), form, result);

  /** @type {(list: HTMLElement, names: string[]) => void} */
  const suggest = (list, names) => list.append(...[...new Set(names)].map((value) => h("option", { value })));
  get("endpoints").then(
    (/** @type {{items: Fields[]}} */ { items }) => {
      suggest(
        entities,
        items.map(({ source }) => source.split("/")[0]),
      );
      suggest(
        endpoints,
        items.map(({ endpoint }) => endpoint),
      );
    },
    (error) => result.append(problem(error)),
  );
}
