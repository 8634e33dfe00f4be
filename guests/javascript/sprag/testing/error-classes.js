// The fake of `context.classify`. The conformance tests compare it with the host's table.

const THROTTLING = /throttl|ratelimit|toomanyrequests|throughputexceeded|requestlimitexceeded/;
const RETRY_HEADERS = ["x-should-retry: true", "stripe-should-retry: true", "x-ratelimit-remaining: 0"];

/** @type {(code: string) => string} */
const normalize = (code) => code.replace(/[^a-z\d]/gi, "").toLowerCase();

/** @type {(code: string, detail?: string) => string | undefined} */
function kindOfFault(code, detail) {
  if (code === "httprequestdenied" || code === "destinationipprohibited") return "http-denied";
  if (code === "connectionlimitreached" || detail?.includes("limits.http_bytes")) return "http-too-much";
  return code.startsWith("httprequest") ? "http-invalid" : undefined;
}

/** @type {(response: any) => boolean} */
function isTransient({ status, retryAfter, headers, codes, text, isRetryable }) {
  if (status < 400 || status > 499) return status >= 500;
  if ([401, 408, 409, 425, 429].includes(status) || retryAfter !== undefined || isRetryable) return true;
  const fields = new Map(headers);
  if ([...fields].some((field) => RETRY_HEADERS.includes(field.join(": ")))) return true;
  const names = [...codes, fields.get("x-amzn-errortype") ?? "", status === 403 ? text : ""];
  return names.some((name) => THROTTLING.test(normalize(name)));
}

/** @type {(error: import("./values.js").Variant) => import("./values.js").Variant} */
export function classify({ tag, val }) {
  if (tag === "response") {
    return isTransient(val) ? { tag: "transient", val: val.retryAfter } : { tag: "failed", val: "http-status" };
  }
  const kind = kindOfFault(normalize(val[0]), val[1]);
  return kind ? { tag: "failed", val: kind } : { tag: "transient", val: undefined };
}
