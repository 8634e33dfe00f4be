// The part of `fetch` that the client uses, over a chosen route. The global `fetch` either ignores proxy variables or,
// with NODE_USE_ENV_PROXY, also applies them to plain requests.

import http from "node:http";
import https from "node:https";
import { isIP } from "node:net";
import tls from "node:tls";

/** @import { Duplex } from "node:stream" */
/** @import { Proxy } from "./proxy.js" */

/** Shorter than the idle timeouts of common servers. */
const KEEP_ALIVE = { keepAlive: true, timeout: 4000 };

/** Opens TLS connections through a proxy's CONNECT method. */
export class TunnelAgent extends https.Agent {
  #proxy;

  /** @param {Proxy} proxy */
  constructor(proxy) {
    super(KEEP_ALIVE);
    this.#proxy = proxy;
  }

  /**
   * @param {https.RequestOptions & { tunnelSignal?: AbortSignal }} options
   * @param {(error: Error | null, socket: Duplex) => void} [done]
   */
  createConnection({ host, port, servername, tunnelSignal }, done) {
    const target = `${isIP(host ?? "") === 6 ? `[${host}]` : host}:${port}`;
    openTunnel(this.#proxy, target, tunnelSignal).then(
      (socket) => done?.(null, tls.connect({ socket, host: host ?? undefined, servername })),
      (error) => /** @type {(error: Error) => void} */ (done)(error),
    );
    return undefined;
  }
}

/** @type {(proxy: Proxy, target: string, signal?: AbortSignal) => Promise<Duplex>} */
function openTunnel({ isTls, host, port, credentials }, target, signal) {
  const authorization = credentials && {
    "proxy-authorization": `Basic ${Buffer.from(credentials).toString("base64")}`,
  };
  return new Promise((resolve, reject) => {
    const request = (isTls ? https : http).request({
      host,
      port,
      // The default would be the name in the Host header.
      servername: isIP(host) ? "" : host,
      method: "CONNECT",
      path: target,
      headers: { host: target, connection: "keep-alive", ...authorization },
      agent: new (isTls ? https : http).Agent(),
      signal,
    });
    request.on("connect", ({ statusCode = 0 }, socket) => {
      if (statusCode >= 200 && statusCode < 300) return resolve(socket);
      socket.destroy();
      const message = `the proxy ${host}:${port} responded with ${statusCode}`;
      reject(Object.assign(new Error(message), { proxyStatus: statusCode }));
    });
    request.on("error", reject).end();
  });
}

/**
 * @param {URL} base
 * @param {Proxy | undefined} proxy
 * @returns {import("./operation.js").Fetch}
 */
export function createFetch(base, proxy) {
  const protocol = base.protocol === "https:" ? https : http;
  const agent = proxy ? new TunnelAgent(proxy) : new protocol.Agent(KEEP_ALIVE);
  return async (url, { method, headers, body, signal }) => {
    const fields = Object.fromEntries(new Headers(headers));
    // Node.js does not pass `signal` on to the agent.
    const options = { method, headers: fields, agent, signal: signal ?? undefined, tunnelSignal: signal };
    /** @type {http.IncomingMessage} */
    const response = await new Promise((resolve, reject) => {
      protocol.request(url, options, resolve).on("error", reject).end(body);
    });
    const content = new Uint8Array(Buffer.concat(await response.toArray()));
    return {
      status: response.statusCode ?? 0,
      headers: new Headers(/** @type {Record<string, string>} */ (response.headers)),
      arrayBuffer: async () => content.buffer,
    };
  };
}
