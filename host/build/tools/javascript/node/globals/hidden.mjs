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

defineHidden("globalWebSocket", () => undefined, "WebSocket");
for (const name of MISSING_GLOBALS) {
  defineHidden(name, () => {
    throw unsupportedError(name, ReferenceError);
  });
}
// Reading one of these may be a test for the feature. The build gives `new` a member of its own.
for (const name of EFFECT_CLASSES) {
  defineHidden(`new${name}`, () => unsupported(name, ReferenceError), name);
}
