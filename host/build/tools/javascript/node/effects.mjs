// Decides which of the missing APIs would do I/O. The host learns of each such call, because jobs often catch errors.
//
// Asking whether a file exists, as with `stat` or `access`, is a probe and not among them. The SDK's test host has a copy
// of this file, which therefore imports nothing.

/** The creation of a socket counts, because it throws, so its `connect` or `send` is never reached. */
const NETWORK = new RegExp(
  String.raw`^node:(net|tls|dgram|https?|http2)\.(connect|request|get|create(Socket|(Secure)?Server)|` +
    "(TLS)?Socket|Stream|Server|ClientRequest)$",
);
const FILE = new RegExp(
  String.raw`^node:fs([./]promises)?\.(open|read(File|dir)|glob|watch|write|append|copy|cp|mk|rm|rename|unlink|` +
    "(sym)?link|f?truncate|[fl]?(chmod|chown|utimes)|(create|File)?(Read|Write)Stream)",
);
const CONNECT = /^node:(net|tls)\.(connect|createConnection)$/;
const LOOKUP = /^node:dns([./]promises)?\.(lookup|resolve|reverse)/;
const PROCESS = /^node:(child_process\.|cluster\.fork$|worker_threads\.Worker$)|^Worker$/;
const OTHER = /^(node:dns[./]promises\.Resolver|XMLHttpRequest|EventSource)$/;

/** @type {(host: unknown, port: unknown) => string} */
const socketName = (host, port) => `socket:${String(host).includes(":") ? `[${host}]` : host}:${port}`;

/** @type {(values: any[]) => string} For the arguments of `net.connect`. */
function connectionName([first, second]) {
  const isPath = typeof first === "string" && Number.isNaN(Number(first));
  const host = typeof second === "string" ? second : second?.host;
  const options = typeof first === "object" ? first : isPath ? { path: first } : { port: first, host };
  return options?.path ? `socket:${options.path}` : socketName(options?.host || "localhost", options?.port);
}

/** @type {(url: unknown) => string | undefined} */
function webSocketName(url) {
  const [, scheme, host, port] = /^(\w+):\/\/(?:[^/?#]*@)?(\[.*?\]|[^/?#:]+)(?::(\d+))?/.exec(String(url)) ?? [];
  return host && `socket:${host}:${port ?? (scheme === "ws" || scheme === "http" ? 80 : 443)}`;
}

/**
 * The call's name for `ignore_refusals`, or undefined if it does no I/O.
 * @type {(api: string, values: unknown[]) => string | undefined}
 */
export function findEffect(api, values) {
  if (CONNECT.test(api)) return connectionName(values);
  if (LOOKUP.test(api)) return `dns:${values[0]}`;
  if (api.endsWith("WebSocket")) return webSocketName(values[0]) ?? api;
  if (FILE.test(api)) return api.replace(/[./]promises|Sync$/g, "");
  return NETWORK.test(api) || PROCESS.test(api) || OTHER.test(api) ? api : undefined;
}

/**
 * Reports an effect to the host, and returns its error. That keeps the name, for top-level code that fails with it.
 * @type {(name: string, error: Error) => Error}
 */
export function refuseEffect(name, error) {
  error.message = Reflect.get(globalThis, Symbol.for("sprag.runtime")).refuse(name, error.message);
  return Object.defineProperty(error, "spragEffect", { value: name });
}
