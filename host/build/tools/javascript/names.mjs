// Keeps the names of classes and functions that the bundler renames.
//
// With `keepNames`, esbuild passes every function to a helper. That is slow, breaks code that evaluates a function's
// source, and hides the functions from top-level/instrument.mjs. This removes the helper's calls,
// and sets a name only where the language would give another.

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { parse } from "acorn";

/** @typedef {{ type: string, start: number, end: number, [member: string]: any }} Node */
/** @typedef {{ node: Node, parent: Path }} Path */
/** @typedef {{ start: number, end: number, text: string }} Edit */

const HELPER = /^var (__name\d*) = \(target, value\) => __defProp\d*\(/m;
/** esbuild starts each file's code with a comment that holds its path. */
const FILE_START = /(?<=\n\n)(?=\/\/ .+\n)/;
/** As a module, one file's code could not export the variables of another. */
const SYNTAX = { ecmaVersion: "latest", allowImportExportEverywhere: true, allowAwaitOutsideFunction: true };
const PURE = "/* @__PURE__ */ ";

/** @type {(target: string, name: string) => string} */
const setName = (target, name) => `Object.defineProperty(${target}, "name", { value: ${JSON.stringify(name)} })`;

/** @type {(path: Path) => unknown} The name that an anonymous function or class gets in this place. */
function inferredName({ parent: { node: parent } }) {
  if (parent.key) {
    if (parent.computed) return undefined;
    return parent.key.type === "PrivateIdentifier" ? `#${parent.key.name}` : `${parent.key.name ?? parent.key.value}`;
  }
  return (parent.id ?? (/^Assignment/.test(parent.type) ? parent.left : undefined))?.name;
}

/** @type {(path: Path) => Node | undefined} The statement, if it declares only this value and another can follow it. */
function soleDeclaration({ parent: declarator }) {
  if (declarator.node.id?.type !== "Identifier" || declarator.node.type !== "VariableDeclarator") return undefined;
  const { node, parent } = declarator.parent;
  const isInList = Array.isArray(parent.node.body ?? parent.node.consequent);
  return isInList && node.declarations.length === 1 ? node : undefined;
}

/** @type {(call: Path, code: string) => Edit[]} For `__name(() => {}, "name")`. */
function unwrapFunction(call, code) {
  const [value, { value: name }] = call.node.arguments;
  const start = call.node.start - (code.startsWith(PURE, call.node.start - PURE.length) ? PURE.length : 0);
  const before = { start, end: value.start, text: "" };
  const after = { start: value.end, end: call.node.end, text: "" };
  const isBinding = /^(VariableDeclarator|Assignment|Property)/.test(call.parent.node.type);
  if (isBinding && (value.id?.name ?? inferredName(call)) === name) return [before, after];
  const statement = soleDeclaration(call);
  if (statement) {
    const text = ` ${setName(statement.declarations[0].id.name, name)};`;
    return [before, after, { start: statement.end, end: statement.end, text }];
  }
  const [open, close] = value.id?.name === name ? ["(", ")"] : setName("\0", name).split("\0");
  return [
    { ...before, text: open },
    { ...after, text: close },
  ];
}

/** @type {(call: Path, code: string, functions: Set<string>) => Edit[]} */
function replaceCall(call, code, functions) {
  const [target, { value: name }] = call.node.arguments;
  if (target.type !== "ThisExpression" && target.type !== "Identifier") return unwrapFunction(call, code);
  const statement = call.parent;
  const block = statement.parent;
  if (block.node.type === "StaticBlock" && block.node.body.length === 1 && target.type === "ThisExpression") {
    const type = block.parent.parent;
    if ((type.node.id?.name ?? inferredName(type)) === name) return [{ ...block.node, text: "" }];
  }
  const isDeclared = statement.node.type === "ExpressionStatement" && target.name === name && functions.has(name);
  if (isDeclared) return [{ ...statement.node, text: "" }];
  return [{ ...call.node, text: setName(target.name ?? "this", name) }];
}

/** @type {(program: Node, helper: string) => { calls: Path[], functions: Set<string> }} */
function findCalls(program, helper) {
  const calls = [];
  const functions = new Set();
  // A package's long chain of operators would overflow a recursion.
  const pending = [/** @type {Path} */ ({ node: program })];
  for (let path = pending.pop(); path; path = pending.pop()) {
    const { node } = path;
    // The helpers for decorators pass a computed name. Their calls remain.
    if (node.callee?.name === helper && node.arguments[1].type === "Literal") calls.push(path);
    if (node.type === "FunctionDeclaration") functions.add(node.id?.name);
    for (const member of Object.values(node)) {
      if (typeof member !== "object") continue;
      for (const child of Array.isArray(member) ? member : [member]) {
        if (typeof child?.type === "string") pending.push({ node: child, parent: path });
      }
    }
  }
  return { calls, functions };
}

/** @type {(code: string, helper: string) => string | undefined} Undefined if the code is not complete. */
function rewriteFile(code, helper) {
  let program;
  try {
    program = parse(code, SYNTAX);
  } catch (error) {
    if (error instanceof SyntaxError) return undefined;
    throw error;
  }
  const { calls, functions } = findCalls(program, helper);
  const edits = calls.flatMap((call) => replaceCall(call, code, functions)).sort((a, b) => a.start - b.start);
  const parts = edits.map(({ start, end, text }, index) => {
    const lineBreaks = code.slice(start, end).replace(/[^\n]+/g, "");
    return text + lineBreaks + code.slice(end, edits[index + 1]?.start);
  });
  return code.slice(0, edits[0]?.start) + parts.join("");
}

/**
 * The lines keep their numbers. It parses one file at a time, because a large bundle has a huge syntax tree.
 * @type {(bundle: string) => string}
 */
export function removeNameHelper(bundle) {
  const helper = HELPER.exec(bundle)?.[1];
  if (!helper) return bundle;
  let done = "";
  let pending = "";
  for (const part of bundle.split(FILE_START)) {
    pending += part;
    // The next part may start inside a template literal or a comment.
    const rewritten = rewriteFile(pending, helper);
    if (rewritten === undefined) continue;
    done += rewritten;
    pending = "";
  }
  // After a syntax error, which the engine reports better, the helper's calls remain.
  return done + pending;
}
