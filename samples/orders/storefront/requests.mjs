// Reads and validates the JSON bodies that the page sends.

import { json } from "node:stream/consumers";

/** @import { IncomingMessage } from "node:http" */

const MAX_BODY_BYTES = 16_384;
const MAX_ITEMS = 20;
const MAX_TEXT_LENGTH = 200;

/** Its message is shown to the customer. */
export class RequestError extends Error {
  /** @param {number} status @param {string} message @param {ErrorOptions} [options] */
  constructor(status, message, options) {
    super(message, options);
    this.status = status;
  }
}

/** @param {IncomingMessage} request */
export async function readOrder(request) {
  const { items, card, country } = await readObject(request);
  if (!Array.isArray(items) || items.length === 0) throw new RequestError(400, "Choose at least one item.");
  if (items.length > MAX_ITEMS) throw new RequestError(400, `Choose at most ${MAX_ITEMS} items.`);
  return {
    items: items.map((item) => checkText("An item", item)),
    card: checkText("The card", card),
    country: checkText("The country", country),
  };
}

/** @param {IncomingMessage} request */
export async function readDecision(request) {
  const { accept } = await readObject(request);
  if (typeof accept !== "boolean") throw new RequestError(400, "`accept` must be true or false.");
  return { accept };
}

/** Returns the reason. @param {IncomingMessage} request */
export async function readCancellation(request) {
  const { reason } = await readObject(request);
  return reason ? checkText("The reason", reason) : "the customer cancelled";
}

/** @param {IncomingMessage} request @returns {Promise<Record<string, unknown>>} */
async function readObject(request) {
  // Another site's form cannot send this type.
  if (request.headers["content-type"] !== "application/json") throw new RequestError(415, "Send application/json.");
  if (!(Number(request.headers["content-length"]) <= MAX_BODY_BYTES)) {
    throw new RequestError(413, `Send a Content-Length of at most ${MAX_BODY_BYTES} bytes.`);
  }
  try {
    return Object(await json(request));
  } catch (cause) {
    throw new RequestError(400, "The body is not JSON.", { cause });
  }
}

/** @param {string} name @param {unknown} value */
function checkText(name, value) {
  if (typeof value !== "string" || !value.trim() || value.length > MAX_TEXT_LENGTH || !value.isWellFormed()) {
    throw new RequestError(400, `${name} must be a text of 1 to ${MAX_TEXT_LENGTH} characters.`);
  }
  return value;
}
