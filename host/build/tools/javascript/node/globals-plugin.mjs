// Finds the globals that a bundle needs. esbuild's `define` renames the references that no declaration binds, so
// strings and local variables of the same name include nothing.

import { readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

import { SDK_DIRECTORY } from "../resolution.mjs";
import { isPackageFile } from "./modules-plugin.mjs";
import { EFFECT_CLASSES, MISSING_GLOBALS } from "./unsupported.mjs";

const HERE = dirname(fileURLToPath(import.meta.url));

/**
 * For these, `typeof` gives "undefined". A package that tests for one keeps its portable code path, and code that uses
 * one without a test gets the polyfill, or an error that names the alternative.
 */
const HIDDEN = ["process", "__dirname", "__filename", "MessageChannel", ...MISSING_GLOBALS];

const DEFINE = {
  global: "spragGlobal",
  Buffer: "spragGlobal.Buffer",
  setImmediate: "spragGlobal.setImmediate",
  clearImmediate: "spragGlobal.clearImmediate",
  ...Object.fromEntries(HIDDEN.map((name) => [name, `spragHidden.${name}`])),
  "globalThis.process": "spragHidden.globalProcess",
  "global.process": "spragHidden.globalProcess",
  "globalThis.WebSocket": "spragHidden.globalWebSocket",
  "global.WebSocket": "spragHidden.globalWebSocket",
  "self.WebSocket": "spragHidden.globalWebSocket",
  // A constant lets esbuild drop a package's development build.
  "process.env.NODE_ENV": '"production"',
  "import.meta.url": '"file:///handler.js"',
  "import.meta.filename": '"/handler.js"',
  "import.meta.dirname": '"/"',
};

/** Files in globals/, and the code that needs each. Packages also reach a global through an alias, as `root.Buffer`. */
const POLYFILLS = Object.entries({
  global: /\bspragGlobal\b/,
  hidden: /\bspragHidden\./,
  process: /\bspragHidden\.(process|handlerProcess)\b/,
  "message-channel": /\bspragHidden\.MessageChannel\b/,
  "shared-array-buffer": /\binstanceof spragHidden\.SharedArrayBuffer\b/,
  buffer: /\.Buffer\b/,
  immediate: /\.(set|clear)Immediate\b/,
  timeout: /\.(unref|hasRef)\(\)/,
  subtle: /\.subtle\b|\bsubtle [,}]/,
  abort: /\bAbortSignal\.(abort|any)\b|\.throwIfAborted\b/,
  web: /\bURL\.(canParse|parse)\b|\btoString\d*\.call\(|\[object [A-Z]/,
  "web-streams": /\bReadableStream\b|\bText(En|De)coderStream\b|\basyncIterator\b|\bfor await\b|\.pipe(To|Through)\b/,
});

/** Starts the code of the prelude or of an SDK file. Both are written for the bare engine. */
const BARE_FILE = new RegExp(String.raw`^// (.*/)?(scripts-\w+/[\w-]+\.mjs|${SDK_DIRECTORY}/(workflow/)?[\w-]+\.js)\n`);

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
 * Matches from the end of `typeof process` if the test protects a read of a variable: in the same statement, or after
 * an early exit. The SDK's testing/bundle.js has the same rule.
 */
const GUARDS_ENV =
  /^(?:\s*===?\s*["']undefined["']\)(?:(?![pP]rocess\??\.)[^])*|(?:(?![pP]rocess\??\.)[^;])*)[pP]rocess\??\.env\b/;
const GUARD_DISTANCE = 500;

/**
 * The handler's own files have a `process`. A package sees it only where it looks for a variable.
 * @type {(prefix: string, isBare: boolean, following: string, isOwnFile: boolean) => string}
 */
function rewriteProcess(prefix, isBare, following, isOwnFile) {
  if (isOwnFile) return `${prefix}spragHidden.handlerProcess`;
  const isTest = prefix !== "" && !/^[.[(?]/.test(following);
  const isRead =
    isBare ||
    /^\??\.env\b/.test(following) ||
    (/^(?: &&|\) ===? null)/.test(following) && /^[^;]*\.env\b/.test(following));
  const isVisible = isTest ? GUARDS_ENV.test(following) : isRead;
  return prefix + (isVisible ? "spragHidden.process" : "globalThis.process");
}

const NEW_EFFECT = new RegExp(String.raw`(?<=\bnew spragHidden\.)(${EFFECT_CLASSES.join("|")})(?=\()`, "g");
const TYPEOF_WEB_SOCKET = "typeof (globalThis.WebSocket?.spragIsRefused ? void 0 : globalThis.WebSocket)";

/**
 * Applies the `typeof` rule, and gives the handler's own files their stricter `process`. Keeps the line numbers.
 * @type {(code: string, inputs: object, isOwn: (input: string) => boolean) => string}
 */
function rewrite(code, inputs, isOwn) {
  let isOwnFile = false;
  // esbuild starts each file's code with a comment that holds its path.
  const pattern =
    /^\/\/ (.+)$|\b(typeof )?spragHidden\.(process|globalProcess)\b|\btypeof spragHidden\.(\w+)(?![\w.[(?])/gm;
  const marked = withNodeVersion(code).replace(NEW_EFFECT, "new$1");
  return marked.replace(pattern, (text, input, prefix, name, tested, offset, whole) => {
    if (tested === "WebSocket" || tested === "globalWebSocket") return TYPEOF_WEB_SOCKET;
    if (tested) return `typeof globalThis.${tested}`;
    if (name) {
      const end = offset + text.length;
      return rewriteProcess(prefix ?? "", name === "process", whole.slice(end, end + GUARD_DISTANCE), isOwnFile);
    }
    if (Object.hasOwn(inputs, input)) isOwnFile = isOwn(input);
    return text;
  });
}

/** As long as the real name, so that columns stay valid. */
const RENAMED_NODE_ENV = "NODE$ENV";

/**
 * Hides `NODE_ENV` from `define` in the handler's own files, which read it like any other variable.
 * @type {(path: string, source: string) => string}
 */
export const keepNodeEnv = (path, source) =>
  isPackageFile(path)
    ? source
    : source.replace(/(?<=\bprocess\s*\??\.env\s*(?:\??\.|(?:\?\.)?\[["'`]))NODE_ENV\b/g, RENAMED_NODE_ENV);

export const globalsPlugin = {
  name: "node-globals",
  /** @param {any} build */
  setup(build) {
    const options = build.initialOptions;
    options.define = { ...options.define, ...DEFINE };
    const pathOf = (/** @type {string} */ input) => resolve(options.absWorkingDir, input);
    const isOwn = (/** @type {string} */ input) =>
      !isPackageFile(input) && !/^<|^[\w()-]+:/.test(input) && !pathOf(input).startsWith(dirname(HERE));
    build.onLoad({ filter: /\.[cm]?[jt]sx?$/, namespace: "file" }, (/** @type {{ path: string }} */ { path }) => {
      if (!isOwn(path)) return undefined;
      const source = readFileSync(path, "utf8");
      const contents = keepNodeEnv(path, source);
      return contents === source ? undefined : { contents, loader: "default" };
    });
    build.onEnd((/** @type {any} */ { errors, outputFiles, metafile }) => {
      if (errors.length > 0) return;
      const bundle = outputFiles[1];
      const code = bundle.text.replaceAll(RENAMED_NODE_ENV, "NODE_ENV");
      bundle.contents = Buffer.from(code.includes("spragHidden.") ? rewrite(code, metafile.inputs, isOwn) : code);
    });
  },
};
