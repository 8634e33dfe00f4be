// The session of the current run, and the prefix of its state keys.

/** @type {string | undefined} */
let activeSessionId;

/**
 * Call before each run: an instance can handle several messages.
 * @type {(sessionId: string | undefined) => void}
 */
export function enterSession(sessionId) {
  activeSessionId = sessionId;
}

/** @type {() => string | undefined} */
export function currentSessionId() {
  // A component has one run at a time. The runs of several test hosts can overlap, so they track their own sessions.
  const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
  return runtime?.sessionId ? runtime.sessionId() : activeSessionId;
}

/**
 * The host finds a session's keys by this prefix. Escaping keeps it from being the start of another session's.
 * @type {(sessionId: string) => string}
 */
export function sessionPrefix(sessionId) {
  return `$session/${sessionId.replaceAll("%", "%25").replaceAll("/", "%2F")}/`;
}
