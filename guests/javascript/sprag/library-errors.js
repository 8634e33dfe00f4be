// Reads the response that is behind an error of an HTTP library or a provider's SDK.

import { retryDelay } from "./http-fields.js";

/**
 * @typedef {object} ErrorResponse
 * @property {number} status
 * @property {string} text For a stored failure.
 * @property {number | undefined} retryAfter In milliseconds.
 * @property {(name: string) => string | undefined} header
 */

// A 401 concerns the deployment's credentials. Ending the step would make every workflow compensate while an operator
// replaces an expired key.
const RETRIED_STATUSES = [401, 408, 409, 425, 429];
/** AWS and Stripe can report throttling as 400, and GitHub and Google as 403. */
const THROTTLING = /throttl|rate.?limit|too.?many.?requests|(?:throughput|requestlimit)exceeded/i;

/** @type {(error: any) => ErrorResponse | undefined} */
export function responseOf(error) {
  const sources = [error, error?.response, error?.$response, error?.$metadata];
  const statuses = sources.flatMap((source) => [source?.status, source?.statusCode, source?.httpStatusCode]);
  const status = statuses.find(Number.isInteger);
  if (status === undefined) return undefined;
  const headers = sources.find((source) => source?.headers)?.headers ?? error.responseHeaders;
  /** @param {string} name */
  const header = (name) => (typeof headers?.get === "function" ? headers.get(name) : headers?.[name]) ?? undefined;
  const retryAfter = retryDelay(header("retry-after"), header("date"));
  // The text is stored, and all of a URL but its host may be secret.
  const detail = error.message ? `: ${error.message}`.replace(/https?:\/\/(?:[^\s/]*@)?([^\s/?#]*)\S*/g, "$1") : "";
  return { status, text: `HTTP status ${status}${detail}`, retryAfter, header };
}

/**
 * The first response in an error's chain of causes. It is permanent if the same request would be refused again.
 * @type {(error: any) => ErrorResponse & { isPermanent: boolean, code?: string } | undefined}
 */
export function findResponse(error) {
  const seen = new Set();
  // The AI SDK's RetryError has `lastError`.
  for (let link = error; link && !seen.has(link); link = link.lastError ?? link.cause) {
    seen.add(link);
    const response = responseOf(link);
    if (response === undefined) continue;
    const code = typeof link.code === "string" ? link.code : undefined;
    return { ...response, code, isPermanent: isPermanent(link, response) };
  }
  return undefined;
}

/** @type {(error: any, response: ErrorResponse) => boolean} */
function isPermanent(error, { status, retryAfter, header }) {
  if (status < 400 || status > 499 || RETRIED_STATUSES.includes(status)) return false;
  if (error.isRetryable || error.$retryable || retryAfter !== undefined) return false;
  if (header("x-should-retry") === "true" || header("stripe-should-retry") === "true") return false;
  // The message of a 400 can quote the request.
  return !THROTTLING.test(`${error.name} ${error.code} ${status === 403 ? error.message : ""}`);
}
