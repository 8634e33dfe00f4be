// Reads the CloudEvent of a run.

import { parse } from "../exact-json.js";
import { rawMember } from "./raw-json.js";

/** @import { PropertyValue } from "./index.js" */
/** @typedef {ReturnType<typeof readEvent>} ServiceEvent */

const UTF8 = new TextDecoder("utf-8", { fatal: true });
const JSON_CONTENT_TYPE = /^\s*(?:application\/json|text\/json|[^;]*\+json)\s*(?:;|$)/i;
const NOT_EMPTY = /./s;

/** Throws if the bytes are not UTF-8, and drops a byte order mark. @param {Uint8Array} bytes */
export const decodeUtf8 = (bytes) => UTF8.decode(bytes);

/** Throws if the JSON is not an event of the service protocol. @param {string} source */
export function readEvent(source) {
  const event = JSON.parse(source);
  if (event?.specversion !== "1.0") throw new TypeError("specversion is not 1.0");

  /** @type {(name: string, pattern?: RegExp) => string} */
  function text(name, pattern) {
    const value = event[name];
    if (typeof value !== "string" || pattern?.test(value) === false)
      throw new TypeError(`${name} is missing or invalid`);
    return value;
  }
  /** @type {(name: string, pattern?: RegExp) => string | undefined} */
  const optionalText = (name, pattern) => ((event[name] ?? null) === null ? undefined : text(name, pattern));
  /** @type {(name: string) => number} */
  function count(name) {
    if (!Number.isSafeInteger(event[name])) throw new TypeError(`${name} is missing or invalid`);
    return event[name];
  }

  const time = optionalText("time");
  const enqueuedAt = time === undefined ? undefined : new Date(time);
  if (Number.isNaN(enqueuedAt?.getTime())) throw new TypeError("time is invalid");
  const propertiesText = optionalText("spragproperties", /^\s*\{/);
  /** @type {Record<string, PropertyValue>} */
  const properties = propertiesText === undefined ? {} : parse(propertiesText);
  const contentType = optionalText("datacontenttype");

  /** @returns {string | Uint8Array} */
  function readPayload() {
    const base64 = optionalText("data_base64", /^[A-Za-z0-9+/]*={0,2}$/);
    if (base64 !== undefined) return Buffer.from(base64, "base64");
    if (event.data === undefined) return "";
    if (contentType !== undefined && !JSON_CONTENT_TYPE.test(contentType)) return text("data");
    return /** @type {string} */ (rawMember(source, "data"));
  }

  return {
    attributes: {
      id: text("id"),
      type: text("type", NOT_EMPTY),
      endpoint: text("spragendpoint", NOT_EMPTY),
      session: optionalText("spragsession"),
      attempt: count("spragattempt"),
      deliveryCount: count("spragdelivery"),
      key: text("spragkey", /^[0-9a-f]{64}$/),
      correlationId: optionalText("correlationid"),
      subject: optionalText("subject"),
      traceparent: optionalText("traceparent"),
      tracestate: optionalText("tracestate"),
      contentType: optionalText("spragcontenttype") ?? contentType,
      enqueuedAt,
      properties,
    },
    digest: text("spragdigest", /^[0-9a-f]{64}$/),
    dispatched: BigInt(text("spragdispatched", /^\d{1,18}$/)),
    payload: readPayload(),
  };
}
