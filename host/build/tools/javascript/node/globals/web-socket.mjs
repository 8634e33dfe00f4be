// Node.js 22 has a global `WebSocket`, which code can reach under any name. Only a real global refuses all of those uses.
//
// Every bundle has this file. It does not call `unsupported`, whose texts would add other polyfills.

import { findEffect, refuseEffect } from "../effects.mjs";
import { SOCKETS } from "../unsupported.mjs";

class WebSocket {
  /** Makes `typeof` give "undefined", so a package that has a fallback takes it. See globals-plugin.mjs. */
  static spragIsRefused = true;

  /** @param {unknown} url */
  constructor(url) {
    const error = new ReferenceError(`WebSocket is not available in handlers. ${SOCKETS}`);
    const name = /** @type {string} */ (findEffect("WebSocket", [url]));
    throw refuseEffect(name, Object.assign(error, { code: "ERR_SPRAG_UNSUPPORTED" }));
  }
}

Object.defineProperty(globalThis, "WebSocket", { value: WebSocket, writable: true, configurable: true });
