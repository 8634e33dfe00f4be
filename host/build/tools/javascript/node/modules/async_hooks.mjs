// The engine has no asynchronous context. A store can be created but never entered, so a resource has none to restore.

import { unsupported } from "../unsupported.mjs";

class AsyncResource {
  /** @type {(callback: Function, type?: string, receiver?: unknown) => Function} */
  static bind(callback, _type, receiver) {
    return receiver === undefined ? callback : callback.bind(receiver);
  }

  /** @type {(callback: Function, receiver?: unknown) => Function} */
  bind(callback, receiver) {
    return AsyncResource.bind(callback, undefined, receiver);
  }

  /** @type {(callback: Function, receiver?: unknown, ...values: unknown[]) => unknown} */
  runInAsyncScope(callback, receiver, ...values) {
    return callback.apply(receiver, values);
  }

  emitDestroy() {
    return this;
  }
}

class AsyncLocalStorage {
  getStore() {}
  disable() {}
}

for (const name of ["run", "enterWith", "exit"]) {
  Reflect.set(AsyncLocalStorage.prototype, name, unsupported(`node:async_hooks.AsyncLocalStorage.${name}`));
}

export default { AsyncResource, AsyncLocalStorage };
