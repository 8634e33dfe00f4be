// Finds the response or the cause behind an error of a library, and lets the host classify HTTP errors.

// @ts-expect-error: the host provides this module.
import { classify } from "sprag:handler/context@0.1.7";

import { retryDelay } from "./http-fields.js";

/**
 * @typedef {object} ErrorResponse
 * @property {number} status
 * @property {(name: string) => string | undefined} header
 * @property {string} text The library's message, or the start of the body.
 * @property {any} [error] The library's error.
 *
 * @typedef {{ kind?: string, retryAfter?: number }} ErrorClass Transient if it has no kind.
 */

/** The host reads only these. */
const HEADERS = ["x-should-retry", "stripe-should-retry", "x-ratelimit-remaining", "x-amzn-errortype"];

/** @type {(error: object) => ErrorClass} */
function askHost(error) {
  const { tag, val } = classify(error);
  if (tag === "failed") return { kind: val };
  return { retryAfter: val === undefined ? undefined : Number(val) };
}

/** @type {(code: string, detail?: string) => ErrorClass} */
export const classifyNetworkError = (code, detail) => askHost({ tag: "no-response", val: [code, detail] });

/** @type {(response: ErrorResponse) => ErrorClass} */
export function classifyResponse({ status, header, text, error }) {
  const delay = retryDelay(header("retry-after"), header("date"));
  const val = {
    status,
    retryAfter: delay === undefined ? undefined : BigInt(delay),
    headers: HEADERS.flatMap((name) => (header(name) === undefined ? [] : [[name, String(header(name))]])),
    codes: [error?.name, error?.code].filter((code) => typeof code === "string"),
    text,
    isRetryable: Boolean(error?.isRetryable || error?.$retryable),
    isFromLibrary: error !== undefined,
  };
  return askHost({ tag: "response", val });
}

/**
 * An error and its chain of causes.
 * @type {(error: any) => any[]}
 */
export function withCauses(error) {
  /** @type {any[]} */
  const chain = [];
  // The AI SDK's RetryError has `lastError`.
  for (let link = error; link && !chain.includes(link); link = link.lastError ?? link.cause) chain.push(link);
  return chain;
}

/**
 * Failures are stored, and all of a URL but its host may be secret.
 * @type {(text: string) => string}
 */
const withoutUrls = (text) => text.replace(/\b[a-z][\w+.-]*:\/\/(?:[^\s/]*@)?([^\s/?#]*)\S*/g, "$1");

/**
 * The text of an unexpected error. It has the root cause, which a wrapper such as an ORM's often leaves out.
 * @type {(error: Error) => string}
 */
export function describeError(error) {
  const text = `${error.name}: ${error.message}`;
  const root = withCauses(error).findLast((link) => link instanceof Error) ?? error;
  // Libraries also put a response's JSON here.
  const cause = typeof root.message === "string" ? root.message : "";
  return text.includes(cause) ? text : `${text}\ncaused by: ${withoutUrls(cause)}`;
}

/** @type {(error: any) => ErrorResponse | undefined} */
function responseOf(error) {
  const sources = [error, error.response, error.$response, error.$metadata];
  const statuses = sources.flatMap((source) => [source?.status, source?.statusCode, source?.httpStatusCode]);
  const status = statuses.find(Number.isInteger);
  if (!(status >= 400 && status <= 599)) return undefined;
  const headers = sources.find((source) => source?.headers)?.headers ?? error.responseHeaders;
  /** @param {string} name */
  const header = (name) => (typeof headers?.get === "function" ? headers.get(name) : headers?.[name]) ?? undefined;
  return { status, header, text: String(error.message ?? ""), error };
}

/**
 * The first error response in an error's chain of causes. It is permanent if the same request would be refused again.
 * @type {(error: unknown) =>
 *   { status: number, code?: string, text: string, retryAfter?: number, isPermanent: boolean } | undefined}
 */
export function findResponse(error) {
  const response = withCauses(error).map(responseOf).find(Boolean);
  if (response === undefined) return undefined;
  const { kind, retryAfter } = classifyResponse(response);
  const { status, text } = response;
  return {
    status,
    code: typeof response.error.code === "string" ? response.error.code : undefined,
    text: `HTTP status ${status}${text && `: ${withoutUrls(text)}`}`,
    retryAfter,
    isPermanent: kind !== undefined,
  };
}
