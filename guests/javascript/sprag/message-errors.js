// Remembers which message an error of `json()` or `text()` concerns, because a workflow reads several messages.

/** @type {WeakMap<object, object>} */
const messages = new WeakMap();

/** @type {<E extends object>(error: E, message: object) => E} */
export function attributeError(error, message) {
  messages.set(error, message);
  return error;
}

/**
 * The message that has caused this error, or one in its chain of causes.
 * @type {(error: unknown) => object | undefined}
 */
export function findUnreadableMessage(error) {
  const seen = new Set();
  for (let link = error; link instanceof Error && !seen.has(link); link = link.cause) {
    if (messages.has(link)) return messages.get(link);
    seen.add(link);
  }
  return undefined;
}
