// Splits a bundle into a part that runs during the build and a part that runs later: when the host loads the
// handler, or else when an instance gets its first call.

import { Script } from "node:vm";

const HOST_IMPORT = /^import\s[^;"]*"(?:sprag|wasi):[^"]*";$/gm;
export const EXPORTS = /^export \{([^}]*)\};$/gm;

/**
 * @typedef {object} DeferredCode
 * @property {(pauseLine: number) => Promise<void>} run Stops before the statement that has this line.
 * @property {(tracker?: object) => void} setTracker
 * @property {(() => void)[]} skipped Statements that each instance runs before its first call.
 */

/** An expression for the `DeferredCode`, in code that is appended to a split bundle. */
export const DEFERRED_CODE = "{ run: spragContinue, setTracker: (t) => (spragTracker = t), skipped: spragSkipped }";

/** @type {(keyword: string, body: string) => boolean} */
function parses(keyword, body) {
  try {
    new Script(`"use strict"; (${keyword} () { ${body.replaceAll("import.meta", "({})")}\n})`);
    return true;
  } catch (error) {
    if (error instanceof SyntaxError) return false;
    throw error;
  }
}

/**
 * esbuild indents all other lines, except those of a template literal, before which the code does not parse.
 * @type {(lines: string[], index: number, earlierStart: number) => boolean}
 */
const startsStatement = (lines, index, earlierStart) =>
  /^(?!else\b)[^\s})\]]/.test(lines[index]) && parses("async function", lines.slice(earlierStart, index).join("\n"));

/**
 * Lets the generator pause before any statement from `start` on: the first that reaches line `spragPauseLine`.
 * @type {(lines: string[], start: number) => void}
 */
function addOptionalPauses(lines, start) {
  for (let end = start + 1; end <= lines.length; end++) {
    // This spares most lines of a template literal the parser.
    const followsEnd = /[;}]$/.test(lines[end - 1] || lines[end - 2]);
    if (end < lines.length && !(followsEnd && startsStatement(lines, end, start))) continue;
    lines[start] = `if (spragPauseLine <= ${end}) yield; ${lines[start]}`;
    start = end;
  }
}

/**
 * Defers the top-level statement that contains `line`, and all later ones. The bundle becomes the body of a generator
 * that pauses there, which keeps its scope, its order of evaluation and its line numbers.
 * @type {(bundle: string, line: number) => string}
 */
export function deferFrom(bundle, line) {
  const imports = bundle.match(HOST_IMPORT) ?? [];
  const clause = [...bundle.matchAll(EXPORTS)].at(-1);
  if (!clause || !/\bdescribe\b/.test(clause[1]) || !/\bhandle\b/.test(clause[1])) {
    throw new Error("the handler must export describe and handle");
  }
  const returned = `return () => ({${clause[1].replace(/(\S+) as ([^\s,]+)/g, "$2: $1")}});`;
  const body = bundle.slice(0, clause.index) + returned + bundle.slice(clause.index + clause[0].length);
  const lines = body.replace(HOST_IMPORT, (statement) => statement.replace(/.+/g, "")).split("\n");

  let start = line - 1;
  while (start > 0 && !startsStatement(lines, start, 0)) start--;

  const isAsync = !parses("function", lines.join("\n"));
  const [async, wait] = isAsync ? ["async", "await"] : ["", ""];
  addOptionalPauses(lines, start);
  lines[start] = `yield; ${lines[start]}`;
  return `const spragLoader = (${async} function* () { ${lines.join("\n")}
    })();
    ${imports.join("\n")}
    ${wait} spragLoader.next();
    const spragSkipped = [];
    let spragReadExports;
    let spragExports;
    let spragPauseLine;
    async function spragContinue(pauseLine) {
      spragPauseLine = pauseLine;
      spragReadExports = (await spragLoader.next()).value;
      if (spragSkipped.length === 0 && spragReadExports) spragBind();
    }
    function spragBind() {
      spragExports = spragReadExports();
      globalThis[Symbol.for("sprag.host")].chooseEntry(spragExports.handle);
    }
    async function spragLoad() {
      const spragHost = globalThis[Symbol.for("sprag.host")];
      spragHost.isRepeatingTopLevel = true;
      for (const run of spragSkipped) run();
      if (!spragReadExports) await spragContinue(Infinity);
      spragBind();
      // Promise callbacks that the top-level code has queued must run before the handler does.
      await new Promise((resolve) => setTimeout(resolve, 0));
      spragHost.isRepeatingTopLevel = false;
      return spragExports;
    }
    const spragDescribe = async () => (spragExports ?? (await spragLoad())).describe();
    const spragHandle = (message) =>
      spragExports ? spragExports.handle(message) : spragLoad().then(({ handle }) => handle(message));
    export { spragDescribe as describe, spragHandle as handle };\n`;
}
