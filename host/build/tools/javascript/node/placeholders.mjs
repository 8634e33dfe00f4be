// Values that replace a package which cannot work in a handler. They can be imported, and fail by name on use.

import { refuseEffect } from "./effects.mjs";

/** Promises, bundlers and serialisers look for these on any value. */
const PROBED = new Set(["then", "toJSON", "__esModule"]);

/**
 * A prototype that gives an object every member that `base` lacks. esbuild's namespace objects keep the prototype of a
 * CommonJS module, so it also serves named imports.
 * @type {(base: object, createMember: (name: string) => Function) => object}
 */
const withEveryMember = (base, createMember) =>
  new Proxy(Object.create(base), {
    get(target, key, receiver) {
      if (typeof key === "symbol" || key in target || PROBED.has(key)) return Reflect.get(target, key, receiver);
      return createMember(key);
    },
  });

/**
 * A function or class that throws, as do all its members.
 * @type {(api: string, reason: string, cause?: unknown, packageName?: string) => Function}
 */
export function placeholder(api, reason, cause, packageName = api.split("/", api[0] === "@" ? 2 : 1).join("/")) {
  function fail() {
    const error = new Error(`${api} is not available in handlers. ${reason}`, cause ? { cause } : {});
    throw refuseEffect(`package:${packageName}`, Object.assign(error, { code: "ERR_SPRAG_UNSUPPORTED" }));
  }
  const createMember = (/** @type {string} */ name) => placeholder(`${api}.${name}`, reason, cause, packageName);
  return Object.setPrototypeOf(fail, withEveryMember(Function.prototype, createMember));
}

/** The methods that set up or close a client. */
const CHAINED = ["on", "once", "off", "addListener", "removeListener", "removeAllListeners", "setMaxListeners"];
const CLOSING = ["close", "quit", "disconnect"];
/** The other methods return promises, to which callers attach `catch`. */
const SYNCHRONOUS = /^(pipeline|multi)$|Stream$/;

/**
 * A client that top-level code can create, configure and close. Its other methods fail.
 * @type {(api: string, reason: string) => Function}
 */
export function placeholderClient(api, reason) {
  class Client {
    /** @param {unknown} [name] BullMQ's queues have one. */
    constructor(name) {
      if (api.startsWith("bullmq")) this.name = name;
    }

    duplicate() {
      return new Client();
    }

    defineCommand() {}
  }
  /** @this {Client} */
  function chain() {
    return this;
  }
  for (const name of CHAINED) Reflect.set(Client.prototype, name, chain);
  for (const name of CLOSING) Reflect.set(Client.prototype, name, async () => {});
  const methods = withEveryMember(Object.prototype, (name) => {
    const fail = placeholder(`${api}.${name}`, reason, undefined, api.split(".")[0]);
    return SYNCHRONOUS.test(name) ? fail : async () => fail();
  });
  Object.setPrototypeOf(Client.prototype, methods);
  return Client;
}
