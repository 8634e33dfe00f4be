// Finds the globals that a bundle needs. esbuild's `define` renames the references that no declaration binds, so
// strings and local variables of the same name include nothing.

import { readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

import { SDK_DIRECTORY } from "../resolution.mjs";
import { isPackageFile } from "./modules-plugin.mjs";
import { MISSING_GLOBALS } from "./unsupported.mjs";

const HERE = dirname(fileURLToPath(import.meta.url));

/**
 * For these, `typeof` gives "undefined". A package that tests for one keeps its portable code path, and code that uses
 * one without a test gets the polyfill, or an error that names the alternative.
 */
const HIDDEN = ["process", "__dirname", "__filename", ...MISSING_GLOBALS];

const DEFINE = {
  global: "spragGlobal",
  Buffer: "spragGlobal.Buffer",
  setImmediate: "spragGlobal.setImmediate",
  clearImmediate: "spragGlobal.clearImmediate",
  ...Object.fromEntries(HIDDEN.map((name) => [name, `spragHidden.${name}`])),
  // As on Node without the variable. A constant lets esbuild drop the branch that is not taken.
  "process.env.NODE_ENV": "undefined",
  "import.meta.url": '"file:///handler.js"',
};

/** Files in globals/, and the code that needs each. Packages also reach a global through an alias, as `root.Buffer`. */
const POLYFILLS = Object.entries({
  global: /\bspragGlobal\b/,
  hidden: /\bspragHidden\./,
  process: /\bspragHidden\.(process|handlerProcess)\b/,
  buffer: /\.Buffer\b/,
  immediate: /\.(set|clear)Immediate\b/,
  timeout: /\.(unref|hasRef)\(\)/,
  subtle: /\.subtle\b|\bsubtle [,}]/,
  "async-function": /"AsyncFunction"|== "\[object AsyncFunction\]"|\binstanceof AsyncFunction/,
  abort: /\bAbortSignal\.(abort|any)\b|\.throwIfAborted\b/,
  web: /\bURL\.(canParse|parse)\b|\btoString\d*\.call\(|\[object [A-Z]/,
  "web-streams": /\bReadableStream\b|\bText(En|De)coderStream\b|\basyncIterator\b|\bfor await\b|\.pipe(To|Through)\b/,
});

/** Starts the code of the prelude or of an SDK file. Both are written for the bare engine. */
const BARE_FILE = new RegExp(String.raw`^// (.*/)?(scripts-\w+/[\w-]+\.mjs|${SDK_DIRECTORY}/[\w-]+\.js)\n`);

/** @type {(code: string) => string[]} */
export function neededGlobals(code) {
  const files = code
    .split(/^(?=\/\/ \S)/m)
    .filter((file) => !BARE_FILE.test(file) || /sprag(Global|Hidden)/.test(file));
  const needed = POLYFILLS.filter(([, pattern]) => files.some((file) => pattern.test(file)));
  return needed.map(([name]) => join(HERE, "globals", `${name}.mjs`));
}

/**
 * `process` has no Node version, because packages test for one. Code that parses the version without such a test only
 * runs on Node, so it gets the version whose modules the polyfills follow.
 * @type {(code: string) => string}
 */
const withNodeVersion = (code) =>
  code.replace(/\bspragHidden\.process\.version(s\.node)?(?=\.\w)/g, (_, isBare) => `"${isBare ? "" : "v"}20.19.0"`);

/**
 * Applies the `typeof` rule, and gives the handler's own files their stricter `process`. Keeps the line numbers.
 * @type {(code: string, inputs: object, isOwn: (input: string) => boolean) => string}
 */
function rewrite(code, inputs, isOwn) {
  let isOwnFile = false;
  // esbuild starts each file's code with a comment that holds its path.
  const pattern = /^\/\/ (.+)$|\btypeof spragHidden\.(\w+)(?![\w.[(?])|\bspragHidden\.process\b/gm;
  return withNodeVersion(code).replace(pattern, (text, input, tested) => {
    if (tested) return `typeof globalThis.${tested}`;
    if (!input) return isOwnFile ? "spragHidden.handlerProcess" : text;
    if (Object.hasOwn(inputs, input)) isOwnFile = isOwn(input);
    return text;
  });
}

const checkedFiles = new Set();

/**
 * Other variables throw when they are read. This one is replaced at build time.
 * @type {(input: string, path: string) => void}
 */
function warnAboutNodeEnv(input, path) {
  if (checkedFiles.has(path)) return;
  checkedFiles.add(path);
  const lines = readFileSync(path, "utf8").split("\n");
  const line = lines.findIndex((text) => /\bprocess\??\.env(\??\.|\[["'])NODE_ENV\b/.test(text)) + 1;
  const advice = "process.env.NODE_ENV is always undefined in a handler; read settings with sprag/config.js";
  if (line > 0) console.error(`warning: ${input}:${line}: ${advice}`);
}

export const globalsPlugin = {
  name: "node-globals",
  /** @param {any} build */
  setup(build) {
    const options = build.initialOptions;
    options.define = { ...options.define, ...DEFINE };
    const pathOf = (/** @type {string} */ input) => resolve(options.absWorkingDir, input);
    const isOwn = (/** @type {string} */ input) =>
      !isPackageFile(input) && !/^<|^[\w()-]+:/.test(input) && !pathOf(input).startsWith(dirname(HERE));
    build.onEnd((/** @type {any} */ { errors, outputFiles, metafile }) => {
      if (errors.length > 0) return;
      for (const input of Object.keys(metafile.inputs).filter(isOwn)) warnAboutNodeEnv(input, pathOf(input));
      const bundle = outputFiles[1];
      if (bundle.text.includes("spragHidden.")) {
        bundle.contents = Buffer.from(rewrite(bundle.text, metafile.inputs, isOwn));
      }
    });
  },
};
