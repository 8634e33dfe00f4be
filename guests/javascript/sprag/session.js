// The session of the current run, and the prefix of its state keys.

const RUNTIME = Symbol.for("sprag.runtime");

/** @type {{ sessionId?: string } | undefined} */
let activeMessage;

/**
 * Call before each run: an instance can handle several messages.
 * @type {(record: { sessionId?: string }) => void}
 */
export function enterSession(record) {
  activeMessage = record;
}

/** @type {() => string | undefined} */
export function currentSessionId() {
  // A component has one run at a time. The runs of several test hosts can overlap, so they track their own sessions.
  const runtime = Reflect.get(globalThis, RUNTIME);
  return runtime?.sessionId ? runtime.sessionId() : activeMessage?.sessionId;
}

/**
 * The host finds a session's keys by this prefix. Escaping keeps it from being the start of another session's.
 * @type {(sessionId: string) => string}
 */
export function sessionPrefix(sessionId) {
  if (!sessionId.includes("%") && !sessionId.includes("/")) return `$session/${sessionId}/`;
  return `$session/${sessionId.replaceAll("%", "%25").replaceAll("/", "%2F")}/`;
}
