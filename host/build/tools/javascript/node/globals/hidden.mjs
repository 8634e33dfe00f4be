// The globals that `typeof` does not see. The bundle refers to them as members of `spragHidden`.

import { EFFECT_CLASSES, MISSING_GLOBALS, unsupported, unsupportedError } from "../unsupported.mjs";

const hidden = {};
Object.defineProperty(globalThis, "spragHidden", { value: hidden });

/**
 * A real global of that name, such as the handler's own polyfill, takes precedence.
 * @type {(name: string, fallback: () => unknown, globalName?: string) => void}
 */
export function defineHidden(name, fallback, globalName = name) {
  Object.defineProperty(hidden, name, {
    configurable: true,
    get: () => Reflect.get(globalThis, globalName) ?? fallback(),
    set(value) {
      Reflect.set(globalThis, globalName, value);
    },
  });
}

defineHidden("__dirname", () => "/");
defineHidden("__filename", () => "/handler.js");

let hasWarned = false;

/** Only edition 2026 lacks the global. */
function warnAboutWebSocket() {
  if (hasWarned) return;
  hasWarned = true;
  console.warn("the code reads WebSocket, which is undefined. In edition 2027 it is a class whose use fails the run");
}

defineHidden("globalWebSocket", warnAboutWebSocket, "WebSocket");
for (const name of MISSING_GLOBALS) {
  defineHidden(name, () => {
    if (name === "WebSocket") warnAboutWebSocket();
    throw unsupportedError(name, ReferenceError);
  });
}
// Reading one of these may be a test for the feature. The build gives `new` a member of its own.
for (const name of EFFECT_CLASSES) {
  defineHidden(`new${name}`, () => unsupported(name, ReferenceError), name);
}
