// A package that looks for its settings in the ways that npm packages do.

const isNode = typeof process !== "undefined";
const guarded = typeof process === "object" && process.env.REGION;
let later;
Promise.resolve().then(() => (later = process.env.REGION));

function afterEarlyExit(name) {
  if (typeof process === "undefined") {
    throw new Error("no variables here");
  }
  return process.env[name];
}

function throughGlobal(name) {
  if (typeof globalThis.process !== "undefined") {
    return globalThis.process.env?.[name];
  }
}

exports.probe = () => ({
  isNode,
  regions: [guarded, later, afterEarlyExit("REGION"), throughGlobal("REGION"), globalThis.process?.env?.REGION],
  mode: process.env.NODE_ENV,
});

exports.seed = () => (process.env.SEEDED ? crypto.randomUUID() : null);
