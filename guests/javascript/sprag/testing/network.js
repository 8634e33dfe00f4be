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

import { findEffect } from "./effects.js";
import { Run } from "./run.js";

/** @type {(api: string, values: unknown[]) => void} */
function refuseInRun(api, values) {
  const run = Run.isolated();
  if (!run) return;
  const advice = "Use fetch or sprag/http.js, or the library's fetch client; those requests reach host.http.";
  const error = new Error(`the handler used ${api}, which handlers do not have. ${advice}`);
  const name = findEffect(api, values);
  if (name === undefined) return run.failTest(error);
  run.refuse("refused", name, error.message);
  throw error;
}

/**
 * `describe` gives the call that a component would refuse, or undefined if this one is allowed.
 * @type {(owner: any, names: string[],
 *   describe: (name: string, values: any[], receiver?: any) => [api: string, values: unknown[]] | undefined) => void}
 */
function guard(owner, names, describe) {
  for (const name of names) {
    owner[name] = new Proxy(owner[name], {
      apply(target, receiver, values) {
        const call = Run.isolated() && describe(name, values, receiver);
        if (call) refuseInRun(...call);
        return Reflect.apply(target, receiver, values);
      },
      construct(target, values, subclass) {
        const call = describe(name, values);
        if (call) refuseInRun(...call);
        return Reflect.construct(target, values, subclass);
      },
    });
  }
}

/** An HTTP/2 session writes without going through its socket's methods, and its class is not exported. */
function guardHttp2Sessions() {
  http2.connect = new Proxy(http2.connect, {
    apply(target, receiver, values) {
      refuseInRun("node:http2.connect", values);
      const session = Reflect.apply(target, receiver, values);
      guard(session, ["request"], () => ["node:http2.connect", values]);
      return session;
    },
  });
}

export function isolateRuns() {
  // TLS, HTTP, WebSocket and Node's own fetch all use these sockets. `net.connect` passes its arguments as one array.
  guard(net.Socket.prototype, ["connect"], (_, values) => ["node:net.connect", values.flat()]);
  // A connection may have been opened before the run. Standard output is a socket too, but has no address.
  guard(net.Socket.prototype, ["write", "end"], (_name, _values, { remoteAddress, remotePort }) =>
    remoteAddress ? ["node:net.connect", [remotePort, remoteAddress]] : undefined,
  );
  guard(net.Server.prototype, ["listen"], () => ["node:net.createServer", []]);
  guard(http.Agent.prototype, ["addRequest"], (_name, _values, agent) => [
    `node:${agent.protocol === "https:" ? "https" : "http"}.request`,
    [],
  ]);
  guardHttp2Sessions();
  guard(dgram.Socket.prototype, ["bind", "connect", "send"], () => ["node:dgram.createSocket", []]);
  for (const owner of [dns, dns.promises, dns.Resolver.prototype, dns.promises.Resolver.prototype]) {
    const queries = Object.getOwnPropertyNames(owner).filter((name) => /^(lookup|resolve|reverse)/.test(name));
    guard(owner, queries, (name, values) => [`node:dns.${name}`, values]);
  }
  guard(childProcess.ChildProcess.prototype, ["spawn"], () => ["node:child_process.spawn", []]);
  guard(childProcess, ["spawnSync", "execSync", "execFileSync"], (name) => [`node:child_process.${name}`, []]);
  guard(workerThreads, ["Worker"], () => ["node:worker_threads.Worker", []]);
  syncBuiltinESMExports();
}
