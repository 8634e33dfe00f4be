// Makes Prisma 7 smaller, faster and quieter in a handler. It also works if none of these patterns matches.

import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

import { BASE64_MODULE, digest, moduleSource } from "../wasm/extension.mjs";

const WARM_UP = JSON.stringify(fileURLToPath(new URL("warm-up.mjs", import.meta.url)));

/** @typedef {(file: { path: string }) => { contents: string, loader?: string } | undefined} Loader */

/** @type {Loader} Prisma only decodes and compiles these megabytes of text, so a short key can replace them. */
function loadQueryCompiler({ path }) {
  const text = readFileSync(path, "utf8").match(BASE64_MODULE)?.[0];
  if (text === undefined) return undefined;
  const bytes = Buffer.from(text, "base64");
  const key = btoa(digest(bytes));
  return { contents: `${moduleSource(bytes, path, key)} export const wasm = "${key}";` };
}

/** @type {Loader} */
function loadGeneratedClient({ path }) {
  const source = readFileSync(path, "utf8");
  if (!source.includes("getQueryCompilerWasmModule")) return undefined;
  const contents = source.replace(
    /\b(runtime\.)?getPrismaClient\(config\)/,
    (call) => `require(${WARM_UP}).withWarmUp(${call})`,
  );
  return { contents, loader: path.endsWith("ts") ? "ts" : "js" };
}

/**
 * Each transaction leaves a promise that waits for an abort signal. Through `globalThis` it is not counted, so the run
 * does not warn of a missing `await`.
 * @type {Loader}
 */
function loadRuntime({ path }) {
  const source = readFileSync(path, "utf8");
  if (!source.includes("prisma:client:transactionManager")) return undefined;
  const contents = source
    .replace(/async (function [\w$]+\(\w,\w\)\{return new )(?=Promise\(\w=>\{\w\.addEventListener\()/, "$1globalThis.")
    .replace(/(?<=\.transaction=await )Promise\.race/, "globalThis.$&");
  return { contents };
}

export const prismaPlugin = {
  name: "prisma",
  /** @param {any} build */
  setup(build) {
    const namespace = "file";
    build.onLoad({ filter: /\/query_compiler_[\w.]+\.wasm-base64\.m?js$/, namespace }, loadQueryCompiler);
    build.onLoad(
      { filter: /\/(internal\/class\.[cm]?[jt]s|edge\.js|(client|prisma)\/index\.js)$/, namespace },
      loadGeneratedClient,
    );
    build.onLoad({ filter: /\/runtime\/(client|wasm-compiler-edge)\.m?js$/, namespace }, loadRuntime);
  },
};
