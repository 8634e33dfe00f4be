// Refuses the options that an operation would otherwise ignore.

const REQUEST = ["timeout", "signal", "traceparent"];
const QUERY = ["type", "session", "body", "contentType", "headers"];
const IDS = ["id", "correlationId"];
const MESSAGE = [...QUERY, ...IDS, "at", "delay", "ttl"];
const REFERENCE = ["entity", "messageId", "endpoint", "request"];
/** What a copy of a `CallPending` error has beyond its reference. */
const ERROR_MEMBERS = ["name", "message", "stack", "status", "httpStatus", "code", "messageIds"];

/** The names that each kind of argument can have. */
export const OPTIONS = {
  client: ["url", "token", "timeout", "fetch"],
  message: MESSAGE,
  batch: REQUEST,
  send: [...MESSAGE, ...REQUEST],
  call: [...QUERY, ...IDS, "endpoint", ...REQUEST, "onRepeat"],
  wait: [...REQUEST, "onRepeat"],
  query: [...QUERY, ...REQUEST],
  watch: [...QUERY, ...REQUEST, "retryFor"],
  cancellation: ["session", "workflow", "reason", "force", "id", ...REQUEST],
};

/**
 * A member that is undefined counts as absent. The error quotes no value, because that could be a token.
 * @param {string} where @param {unknown} options @param {string[]} known
 * @param {unknown[]} surplus The arguments after the last one that the operation takes.
 */
export function checkOptions(where, options, known, surplus = []) {
  const expected = known.join(", ");
  if (Object.prototype.toString.call(options) !== "[object Object]") {
    throw new TypeError(`${where} needs an object, which can have: ${expected}`);
  }
  for (const [name, value] of Object.entries(/** @type {object} */ (options))) {
    if (value !== undefined && !known.includes(name)) {
      throw new TypeError(`${where} does not take \`${name}\`; it takes: ${expected}`);
    }
  }
  if (surplus.some((argument) => argument !== undefined)) {
    throw new TypeError(`${where} got an argument too many; put all options into one object, with: ${expected}`);
  }
}

/**
 * A reference may be a `CallPending` error, or a copy of one.
 * @param {string} where @param {any} call
 */
export function checkReference(where, call) {
  if (typeof call?.entity !== "string" || typeof call.messageId !== "string") {
    throw new TypeError(`${where} needs { entity, messageId }, or the reference that a call has returned or thrown`);
  }
  const misplaced = OPTIONS.wait.find((name) => call[name] !== undefined);
  if (misplaced) throw new TypeError(`${where} takes \`${misplaced}\` in its second argument`);
  if (call instanceof Error) return;
  const own = Object.entries(call).filter(([name]) => !ERROR_MEMBERS.includes(name));
  checkOptions(`the reference of ${where}`, Object.fromEntries(own), REFERENCE);
}

/** Returns the host's address without a final slash. @param {string} name @param {string | URL} url */
export function checkUrl(name, url) {
  const base = URL.canParse(url) ? new URL(url) : undefined;
  if (!base || !/^https?:$/.test(base.protocol) || base.username || base.password || base.search || base.hash) {
    throw new TypeError(`${name} must be an http or https address without credentials, query or fragment`);
  }
  return base.origin + base.pathname.replace(/\/+$/, "");
}

/** Checked here because fetch's own error would quote the token. @param {string} name @param {unknown} token */
export function checkToken(name, token) {
  if (typeof token !== "string" || !/^[!-~]+$/.test(token.trim())) {
    throw new TypeError(`${name} must be a non-empty string of printable ASCII characters`);
  }
  return token.trim();
}
