// Handlers that leave work behind, catch refusals or never end. Each gets `note`, which publishes a message, and the
// origin of test_fetch_server.js. Tests find a line by the comment at its end.

import { execSync } from "node:child_process";
import { createSocket } from "node:dgram";
import { lookup } from "node:dns/promises";
import * as fs from "node:fs";
import { request } from "node:https";
import { connect } from "node:net";
import * as tls from "node:tls";

const sleep = (delay) => new Promise((resolve) => setTimeout(resolve, delay));
const post = async (url, body = "{}") => (await fetch(url, { method: "POST", body })).text();
const attempt = async (call) => call();

/** `notes` are sorted. */
export const unawaited = {
  notes: ["form", "immediate", "nested", "request", "second", "third", "zero"],
  async run(note, origin) {
    void post(`${origin}/echo`).then(() => note("request"));
    void post(`${origin}/echo`, new Blob(["a"])).then(() => note("form"));
    setImmediate(() => post(`${origin}/echo`).then(() => note("immediate")));
    setTimeout(() => {
      note("zero");
      setTimeout(() => note("nested"), 1);
    });
    // These would fire long before the last response.
    setTimeout(() => note("later"), 2); // later
    setInterval(() => note("interval"), 1).unref();
    const timeout = setTimeout(() => note("timeout"), 3);
    void fetch(`${origin}/echo`, { signal: AbortSignal.timeout(3_600_000) }).then(() => clearTimeout(timeout));
    const job = async (name) => {
      await post(`${origin}/echo`);
      note(name);
    };
    await Promise.all([Promise.reject(new Error("first")), job("second"), job("third")]).catch(() => {});
  },
};

/** By their names for `ignore_refusals`. */
export const effects = {
  "socket:mail.invalid:25": () => connect(25, "mail.invalid"), // socket
  "socket:mail.invalid:465": () => tls.connect({ host: "mail.invalid", port: 465 }),
  "socket:chat.invalid:443": () => new WebSocket("wss://chat.invalid/room"),
  "socket:alias.invalid:80": () => Reflect.construct(WebSocket, ["ws://alias.invalid"]),
  "socket:global.invalid:80": () => new globalThis.WebSocket("ws://global.invalid"),
  "socket:computed.invalid:80": () => new globalThis[["Web", "Socket"].join("")]("ws://computed.invalid"),
  "socket:subclass.invalid:80": () => new (class extends WebSocket {})("ws://subclass.invalid"),
  "dns:mail.invalid": () => lookup("mail.invalid"),
  "node:dgram.createSocket": () => createSocket("udp4"),
  "node:https.request": () => request("https://api.invalid"),
  "node:child_process.execSync": () => execSync("true"),
  "node:fs.writeFile": () => fs.writeFileSync("a", "b"),
  "node:fs.mkdir": () => fs.promises.mkdir("a"),
  "node:fs.open": () => fs.openSync("a"),
  "node:fs.readFile": () => fs.promises.readFile("a"),
  "node:fs.createReadStream": () => fs.createReadStream("a"),
  Worker: () => new Worker("a.js"),
  EventSource: () => new EventSource("https://api.invalid"),
  "fetch:dispatcher": () => fetch("https://api.invalid", { dispatcher: {} }),
};

function spin() {
  for (let count = 0; ; count++); // spin
}

async function acquire() {
  await null;
  await new Promise(() => {}); // acquire
}

const recurse = (depth) => [depth].map(recurse); // recurse

/** Starts another timer until the clock shows that an hour has passed, as Lodash does. */
function debounce(now, note) {
  const due = now() + 3_600_000;
  const check = () => (now() >= due ? note("debounced") : setTimeout(check, due - now()));
  setTimeout(check, 50);
}

/** Their effects need more than one callback. */
export const delayedEffects = ["SecondTick", "DebouncedByNow", "DebouncedByDate", "DebouncedByPerformance"];

export const cases = {
  Unawaited: unawaited.run,
  // The handler's result is the id of a message that is not the last one.
  Published(note, origin) {
    void post(`${origin}/echo`).then(() => note("last"));
    return note("first");
  },
  Late: (note, origin) => void sleep(50).then(() => post(`${origin}/echo`).catch(() => note("failed"))),
  async Harmless(note) {
    const timeout = new Promise((_, reject) => setTimeout(reject, 5000, new Error("timeout")));
    await Promise.race([note("won"), timeout]);
    setTimeout(() => console.log("late"), 50);
    setTimeout(() => note("unreferenced"), 50).unref();
    let ticks = 0;
    const interval = setInterval(() => ++ticks === 3 && clearInterval(interval), 2);
  },
  Polling() {
    const poll = () => setTimeout(() => setImmediate(poll), 2);
    poll();
    setInterval(() => {}, 5000); // repeating
  },
  SecondTick(note) {
    let ticks = 0;
    setInterval(() => ++ticks === 2 && note("tick"), 50);
  },
  DebouncedByNow: (note) => debounce(() => Date.now(), note),
  DebouncedByDate: (note) => debounce(() => new Date().getTime(), note),
  DebouncedByPerformance: (note) => debounce(() => performance.now(), note),
  Rejected: (note, origin) => void post(`${origin}/echo`).then(() => JSON.parse("{")),
  Abandoning(note, origin) {
    setTimeout(() => post(`${origin}/echo`));
    setInterval(() => note("interval"), 2);
    AbortSignal.timeout(2).addEventListener("abort", () => note("signal"));
    throw new Error("abandoned");
  },
  Ungranted: () => void post("https://other.invalid/"),
  Leaving(note, origin) {
    void post(`${origin}/echo`);
    throw new Error("left");
  },
  Following: () => sleep(3),
  Caught: () => attempt(effects["socket:mail.invalid:25"]).catch(() => {}),
  Effects: async () => void (await Promise.allSettled(Object.values(effects).map(attempt))),
  async Probes() {
    const probes = [() => fs.statSync("a"), () => fs.accessSync("a"), () => WebSocket, () => tls.getCiphers()];
    await Promise.allSettled(probes.map(attempt));
    const types = [typeof WebSocket, typeof globalThis.WebSocket, typeof self.WebSocket, typeof XMLHttpRequest];
    if (types.some((type) => type !== "undefined")) throw new Error(`a package would not take its fallback: ${types}`);
    // Node.js lacks these too, so packages install their own.
    if (globalThis.EventSource ?? globalThis.XMLHttpRequest ?? globalThis.Worker) throw new Error("a global exists");
    globalThis.WebSocket = class {};
    if (typeof WebSocket !== "function") throw new Error("the handler's own WebSocket is hidden");
  },
  Hung: acquire,
  Pending: () => new Promise(() => {}), // pending
  async Sleeping() {
    await sleep(3_600_000); // sleeping
  },
  async Spinning() {
    await null;
    spin();
  },
  Recursing: () => recurse(0),
  Growing() {
    const buffers = [];
    for (;;) buffers.push(new Uint8Array(1 << 24)); // growing
  },
  Throwing() {
    setTimeout(() => JSON.parse("{")); // throwing
    return sleep(3_600_000);
  },
};
