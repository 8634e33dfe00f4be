// Refuses the options that an operation would otherwise ignore.

const REQUEST = ["timeout", "signal", "traceparent"];
const QUERY = ["type", "session", "body", "contentType", "headers"];
const IDS = ["id", "correlationId"];
const MESSAGE = [...QUERY, ...IDS, "at", "delay", "ttl"];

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
 * A reference may be an error or a stored copy with further members, but options there would be ignored.
 * @param {string} where @param {any} call
 */
export function checkReference(where, call) {
  if (typeof call?.entity !== "string" || typeof call.messageId !== "string") {
    throw new TypeError(`${where} needs { entity, messageId }, or the reference that a call has returned or thrown`);
  }
  const misplaced = OPTIONS.wait.find((name) => call[name] !== undefined);
  if (misplaced) throw new TypeError(`${where} takes \`${misplaced}\` in its second argument`);
}
