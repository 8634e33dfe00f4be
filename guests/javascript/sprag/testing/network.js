// Keeps a run from reaching the network through Node.js, which a component cannot do either. The test's own code,
// outside a run or in a stub, is not restricted.

import childProcess from "node:child_process";
import dgram from "node:dgram";
import dns from "node:dns";
import http from "node:http";
import http2 from "node:http2";
import { syncBuiltinESMExports } from "node:module";
import net from "node:net";
import workerThreads from "node:worker_threads";

import { Run } from "./run.js";

/** @type {(api: string) => void} */
function refuseInRun(api) {
  const advice = "Use fetch or sprag/http.js, or the library's fetch client; those requests reach host.http.";
  Run.isolated()?.failTest(new Error(`the handler used ${api}, which handlers do not have. ${advice}`));
}

/** @type {(api: string, owner: any, names: string[], applies?: (receiver: any) => unknown) => void} */
function guard(api, owner, names, applies = () => true) {
  for (const name of names) {
    owner[name] = new Proxy(owner[name], {
      apply(target, receiver, values) {
        if (Run.isolated() && applies(receiver)) refuseInRun(api);
        return Reflect.apply(target, receiver, values);
      },
      construct(target, values, subclass) {
        refuseInRun(api);
        return Reflect.construct(target, values, subclass);
      },
    });
  }
}

/** An HTTP/2 session writes without going through its socket's methods, and its class is not exported. */
function guardHttp2Sessions() {
  http2.connect = new Proxy(http2.connect, {
    apply(target, receiver, values) {
      refuseInRun("node:http2");
      const session = Reflect.apply(target, receiver, values);
      guard("node:http2", session, ["request"]);
      return session;
    },
  });
}

export function isolateRuns() {
  // TLS, HTTP, WebSocket and Node's own fetch all use these sockets.
  guard("a socket (node:net or node:tls)", net.Socket.prototype, ["connect"]);
  // A connection may have been opened before the run. Standard output is a socket too, but has no address.
  guard("a socket (node:net or node:tls)", net.Socket.prototype, ["write", "end"], (socket) => socket.remoteAddress);
  guard("a server socket (node:net)", net.Server.prototype, ["listen"]);
  guard("node:http or node:https", http.Agent.prototype, ["addRequest"]);
  guardHttp2Sessions();
  guard("node:dgram", dgram.Socket.prototype, ["bind", "connect", "send"]);
  for (const owner of [dns, dns.promises, dns.Resolver.prototype, dns.promises.Resolver.prototype]) {
    const queries = Object.getOwnPropertyNames(owner).filter((name) => /^(lookup|resolve|reverse)/.test(name));
    guard("node:dns", owner, queries);
  }
  guard("node:child_process", childProcess.ChildProcess.prototype, ["spawn"]);
  guard("node:child_process", childProcess, ["spawnSync", "execSync", "execFileSync"]);
  guard("node:worker_threads", workerThreads, ["Worker"]);
  syncBuiltinESMExports();
}
