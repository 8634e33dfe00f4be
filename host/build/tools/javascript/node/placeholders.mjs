// Values that replace a package which cannot work in a handler. They can be imported, and fail by name on use.

/** Promises, bundlers and serialisers look for these on any value. */
const PROBED = new Set(["then", "toJSON", "__esModule"]);

/**
 * A prototype that gives an object every member that `base` lacks. esbuild's namespace objects keep the prototype of a
 * CommonJS module, so it also serves named imports.
 * @type {(base: object, api: string, reason: string, cause?: unknown) => object}
 */
const withEveryMember = (base, api, reason, cause) =>
  new Proxy(Object.create(base), {
    get(target, key, receiver) {
      if (typeof key === "symbol" || key in target || PROBED.has(key)) return Reflect.get(target, key, receiver);
      return placeholder(`${api}.${key}`, reason, cause);
    },
  });

/**
 * A function or class that throws, as do all its members.
 * @type {(api: string, reason: string, cause?: unknown) => Function}
 */
export function placeholder(api, reason, cause) {
  function fail() {
    const error = new Error(`${api} is not available in handlers. ${reason}`, cause ? { cause } : {});
    throw Object.assign(error, { code: "ERR_SPRAG_UNSUPPORTED" });
  }
  return Object.setPrototypeOf(fail, withEveryMember(Function.prototype, api, reason, cause));
}

/** The methods that set up or close a client. */
const CHAINED = ["on", "once", "off", "addListener", "removeListener", "removeAllListeners", "setMaxListeners"];
const CLOSING = ["close", "quit", "disconnect"];

/**
 * A client that top-level code can create, configure and close. Its other methods throw.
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
  Object.setPrototypeOf(Client.prototype, withEveryMember(Object.prototype, api, reason));
  return Client;
}
