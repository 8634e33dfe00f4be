// Splits a bundle into a part that runs during the build and a part that runs when an instance gets its first call.

import { Script } from "node:vm";

const HOST_IMPORT = /^import\s[^;"]*"(?:sprag|wasi):[^"]*";$/gm;
const EXPORTS = /^export \{([^}]*)\};$/gm;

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
 * Defers the top-level statement that contains `line`, and all later ones. The bundle becomes the body of a generator
 * that pauses there, which keeps its scope, its order of evaluation and its line numbers.
 * @type {(bundle: string, line: number) => string}
 */
export function deferFrom(bundle, line) {
  const imports = bundle.match(HOST_IMPORT) ?? [];
  const clause = [...bundle.matchAll(EXPORTS)].at(-1);
  if (!clause) throw new Error("the handler must export describe and handle");
  const returned = `return {${clause[1].replace(/(\S+) as ([^\s,]+)/g, "$2: $1")}};`;
  const body = bundle.slice(0, clause.index) + returned + bundle.slice(clause.index + clause[0].length);
  const lines = body.replace(HOST_IMPORT, (statement) => statement.replace(/.+/g, "")).split("\n");

  // esbuild indents everything else, except the lines of a template literal, before which the code does not parse.
  const startsStatement = (/** @type {number} */ index) =>
    /^(?!else\b)[^\s})\]]/.test(lines[index]) && parses("async function", lines.slice(0, index).join("\n"));
  let start = line - 1;
  while (start > 0 && !startsStatement(start)) start--;

  const isAsync = !parses("function", lines.join("\n"));
  const [async, wait] = isAsync ? ["async", "await"] : ["", ""];
  lines[start] = `yield; ${lines[start]}`;
  return `const spragLoader = (${async} function* () { ${lines.join("\n")}
    })();
    ${imports.join("\n")}
    ${wait} spragLoader.next();
    let spragExports;
    async function spragLoad() {
      spragExports = (await spragLoader.next()).value;
      // Promise callbacks that the top-level code has queued must run before the handler does.
      await new Promise((resolve) => setTimeout(resolve, 0));
      return spragExports;
    }
    const spragDescribe = async () => (spragExports ?? (await spragLoad())).describe();
    const spragHandle = async (message) => (spragExports ?? (await spragLoad())).handle(message);
    export { spragDescribe as describe, spragHandle as handle };\n`;
}
