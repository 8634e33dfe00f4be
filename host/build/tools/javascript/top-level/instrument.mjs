// Makes a bundle report its top-level statements, and its uses of module variables, to tracker.mjs and failures.mjs.
//
// esbuild declares the variables of all ES modules in one scope, and renames the local ones that would shadow them.

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { parse } from "acorn";

import { SDK_DIRECTORY } from "../resolution.mjs";
import { EXPORTS } from "./defer.mjs";
import { createFailures } from "./failures.mjs";

/** @typedef {{ type: string, start: number, end: number, [member: string]: any }} Node */
/** @typedef {{ start: number, end: number, before: string, after: string }} Wrapper */
/** @typedef {{ node: Node, name: string, use: "read" | "call" | "mutate" | "write", isShorthand?: boolean }} Access */
/**
 * @typedef {object} Variables
 * @property {Set<string>} declared
 * @property {Set<string>} written A read of any other variable need not be reported.
 * @property {Set<string>} objects A call may change them, as its receiver or an argument.
 * @property {Map<string, string>} imports The loader of each variable that holds a CommonJS module.
 * @property {Map<string, boolean>} loaders The functions that evaluate a CommonJS module, and whether a package has it.
 * @property {Map<string, number>} assignments How many top-level statements assign each variable.
 * @property {Set<string>} exported
 */

/** esbuild starts each file's code with a comment that holds its path. */
const FILE_START = /(?<=\n\n)(?=\/\/ .+\n)/;
/** The SDK, polyfills and translated WebAssembly keep no random values, and must stay fast. */
const SPRAG_FILE = new RegExp(
  String.raw`^// (sprag-|(.*/)?(javascript-[\da-f]{12}/|${SDK_DIRECTORY}/(pg/|workflow/)?[\w-]+\.js\n))`,
);
const PACKAGE_FILE = /^\/\/ (.*\/)?node_modules\//;
const GLOBAL_OBJECT = /^(globalThis|self|spragGlobal|spragHidden)$/;
const MUTATING_METHOD = /^(push|pop|shift|unshift|splice|sort|reverse|fill|set|add|delete|clear)$/;

// `Function` keeps the bundle's own variables from hiding globals.
const NEW_FAILURES = JSON.stringify(`return (${createFailures})(globalThis[Symbol.for("sprag.host")])`);
/** It must fit on the bundle's first line. `initializerScript` declares `spragTracker`. */
const RUNTIME = `var spragFailures = globalThis.Function(${NEW_FAILURES})(), spragIsLoaded = false;
  function spragStatement(id, names, tolerance, run) {
    if (spragIsLoaded) tolerance = "none";
    if (spragTracker) spragTracker.runStatement(id, names, () => spragFailures.run(run, names, tolerance));
    else spragFailures.run(run, names, tolerance);
  }
  function spragRead(name, value, loader) {
    spragTracker?.read(name, loader);
    if (value === undefined) spragFailures.check(name);
    return value;
  }`.replaceAll("\n", " ");

/** @type {(node: Node) => boolean} */
const isFunction = (node) => node.type.includes("Function");

/** @type {(node: Node | undefined, name: RegExp) => boolean} */
const isCallOf = (node, name) => node?.type === "CallExpression" && name.test(node.callee.name ?? "");

/**
 * Calls `visit` for each node, and descends if it returns true. A long chain of operators would overflow a recursion.
 * @type {(root: Node, visit: (node: Node, parent: Node, member: string) => boolean) => void}
 */
function walk(root, visit) {
  const pending = visit(root, root, "") ? [root] : [];
  for (let node; (node = pending.pop());) {
    for (const member in node) {
      const value = node[member];
      if (typeof value !== "object") continue;
      for (const child of Array.isArray(value) ? value : [value]) {
        if (child?.type && visit(child, node, member)) pending.push(child);
      }
    }
  }
}

/** @type {(node: Node) => string | undefined} The variable at the start of `a.b.c`. `globalThis.a` is named `.a`. */
function rootName(node) {
  if (node.type === "Identifier") return node.name;
  if (node.type !== "MemberExpression") return undefined;
  return GLOBAL_OBJECT.test(node.object.name ?? "") ? `.${node.property.name}` : rootName(node.object);
}

/** @type {(target?: Node | null) => string[]} The variables that an assignment to this pattern changes. */
function targetNames(target) {
  if (!target) return [];
  const inner = target.left ?? target.argument ?? target.value;
  const parts = inner ? [inner] : (target.properties ?? target.elements);
  return parts ? parts.flatMap(targetNames) : [rootName(target)].filter((name) => name !== undefined);
}

/** @type {(parent: Node, member: string, patternProperties: Set<Node>) => boolean} Whether the member is evaluated. */
function isValue(parent, member, patternProperties) {
  if (member === "key" || member === "property") return parent.computed;
  if (member === "left") return /^(Binary|Logical)/.test(parent.type);
  if (member === "value") return !patternProperties.has(parent);
  if (/^(id|params?|label|meta)$/.test(member) || parent.operator === "delete") return false;
  return !/^(ArrayPattern|RestElement|UpdateExpression)$/.test(parent.type);
}

/** @type {(program: Node, declared: Set<string>) => Access[]} */
function findAccesses(program, declared) {
  /** @type {Access[]} */
  const accesses = [];
  const patternProperties = new Set();
  /** @type {(node: Node, name: string | undefined, use: Access["use"], isShorthand?: boolean) => void} */
  const add = (node, name, use, isShorthand) => {
    if (name && (declared.has(name) || name.startsWith("."))) accesses.push({ node, name, use, isShorthand });
  };
  walk(program, (node, parent, member) => {
    if (node.type === "Identifier") {
      if (member === "object") add(node, rootName(parent), "read");
      else if (isValue(parent, member, patternProperties)) add(node, node.name, "read", parent.shorthand);
    } else if (node.type === "AssignmentExpression" || node.type === "UpdateExpression") {
      for (const name of targetNames(node.left ?? node.argument)) add(node, name, "write");
    } else if (node.callee) {
      for (let root of node.callee.object ? [node.callee, ...node.arguments] : node.arguments) {
        const isMutated = root === node.callee && MUTATING_METHOD.test(root.property.name ?? "");
        // Parentheses around more than the variable would end an optional chain.
        while (root.object) root = root.object;
        add(root, root.name, isMutated ? "mutate" : "call");
      }
    } else if (node.type === "ObjectPattern") {
      for (const property of node.properties) patternProperties.add(property);
    }
    return node.type !== "Identifier" && node.type !== "ImportDeclaration";
  });
  return accesses;
}

/** @type {(program: Node) => Node[]} With those of modules that esbuild has wrapped, as it does for `import()`. */
const topLevelStatements = (program) =>
  program.body.flatMap((/** @type {Node} */ statement) => {
    const init = statement.declarations?.[0].init;
    return isCallOf(init, /^__esm\d*$/) ? init.arguments[0].properties[0].value.body.body : [statement];
  });

/** @type {(statement: Node) => { target?: Node, value?: Node }} */
function assignmentIn({ declarations, expression }) {
  if (declarations) return { target: declarations[0].id, value: declarations[0].init };
  return expression?.type === "AssignmentExpression" ? { target: expression.left, value: expression.right } : {};
}

/** @type {(value?: Node) => string | undefined} If the expression imports a CommonJS module. */
function loaderName(value) {
  const call = isCallOf(value, /^__toESM\d*$/) ? value?.arguments[0] : value;
  return isCallOf(call, /^require_/) ? call.callee.name : undefined;
}

/** @type {(statement: Node) => boolean} Whether it can do anything of interest, and means the same in a function. */
function isMovable(statement) {
  if (statement.directive || isCallOf(statement.expression, /^(init_|__export\d*$)/)) return false;
  if (statement.type.endsWith("Declaration")) {
    const { value } = assignmentIn(statement);
    if (statement.kind !== "var" || statement.declarations.length > 1 || !value) return false;
    if (isFunction(value) || value.type === "Literal" || isCallOf(value, /^__commonJS\d*$/)) return false;
  }
  let needsScope = false;
  walk(statement, (node) => {
    needsScope ||= node.type === "AwaitExpression" || node.await || (node.kind === "var" && node !== statement);
    return !isFunction(node);
  });
  return !needsScope;
}

/** @type {(statement: Node, isPackage: boolean, variables: Variables) => void} */
function addVariables(statement, isPackage, { declared, objects, imports, loaders, assignments }) {
  for (const { id } of statement.declarations ?? [statement]) {
    for (const name of targetNames(id)) declared.add(name);
  }
  const { target, value } = assignmentIn(statement);
  if (!target?.name || !value || /_exports\d*$/.test(target.name)) return;
  assignments.set(target.name, (assignments.get(target.name) ?? 0) + 1);
  const loader = loaderName(value);
  if (loader) imports.set(target.name, loader);
  else if (isCallOf(value, /^__commonJS\d*$/)) loaders.set(target.name, isPackage);
  else if (!isFunction(value) && value.type !== "Literal") objects.add(target.name);
}

/** @type {(statement: Node, names: string[], variables: Variables) => import("./failures.mjs").Tolerance} */
function ownTolerance(statement, names, { loaders, exported, assignments }) {
  // After a failed reassignment, the earlier value would hide the failure.
  if (names.some((name) => exported.has(name) || (assignments.get(name) ?? 0) > 1)) return "none";
  const loader = loaderName(assignmentIn(statement).value ?? statement.expression);
  if (loader && loaders.get(loader)) return "all";
  // Without a variable, nothing would show later that the statement's effect is missing.
  return names.length > 0 ? "unsupported" : "dependent";
}

/** @type {(statement: Node, id: number, isPackage: boolean, variables: Variables) => Wrapper} */
function wrapStatement(statement, id, isPackage, variables) {
  const { target } = assignmentIn(statement);
  const names = target?.object ? [] : targetNames(target);
  for (const name of names) variables.written.add(name);
  const tolerance = isPackage ? "all" : ownTolerance(statement, names, variables);
  const open = `spragStatement(${id}, ${JSON.stringify(names)}, "${tolerance}", () => `;
  const { start, end } = statement.declarations?.[0] ?? statement;
  if (statement.expression && target) return { start, end, before: `${open}{ return `, after: " });" };
  if (!statement.declarations) return { start, end, before: `${open}{ `, after: " });" };
  return { start, end, before: `${names.join() || "{} = 0"}; ${open}(`, after: "))" };
}

/** @type {(access: Access, variables: Variables) => Wrapper[]} */
function wrapAccess({ node, name, use, isShorthand }, { written, objects, imports, loaders }) {
  const { start, end } = node;
  const open = isShorthand ? `${name}: (` : "(";
  if (loaders.has(name)) return [{ start, end, before: `${open}spragTracker?.watchLoader(${name}) ?? `, after: ")" }];
  if (!(use === "call" || use === "mutate" ? objects : written).has(name)) return [];
  const method = use === "call" ? "call" : "write";
  if (use !== "read") return [{ start, end, before: `(spragTracker?.${method}("${name}"), `, after: ")" }];
  const loader = imports.get(name);
  const module = loader && loaders.has(loader) ? `, "${loader}"` : "";
  // Once the handler is loaded, most reads need no call.
  return [
    { start, end, before: `${open}!spragTracker && `, after: ` || spragRead("${name}", ${node.name}${module}))` },
  ];
}

/** @type {(code: string, wrappers: Wrapper[]) => string} */
function applyWrappers(code, wrappers) {
  const outerFirst = wrappers.sort((a, b) => a.start - b.start || b.end - a.end);
  const insertions = [
    ...outerFirst.map(({ end, after }) => ({ at: end, text: after })).reverse(),
    ...outerFirst.map(({ start, before }) => ({ at: start, text: before })),
  ].sort((a, b) => a.at - b.at);
  const parts = insertions.map(({ at, text }, index) => text + code.slice(at, insertions[index + 1]?.at));
  return code.slice(0, insertions[0]?.at) + parts.join("");
}

/**
 * Parses the files that are to be instrumented. Returns undefined for a syntax error, which the engine reports better.
 * @type {(code: string) => { code: string, program?: Node }[] | undefined}
 */
function parseFiles(code) {
  const [helpers, ...parts] = code.split(FILE_START);
  /** @type {{ code: string, program?: Node }[]} */
  const files = [{ code: helpers }];
  let text = "";
  for (const part of parts) {
    text += part;
    try {
      const program = SPRAG_FILE.test(text) ? undefined : parse(text, { ecmaVersion: "latest", sourceType: "module" });
      files.push({ code: text, program });
      text = "";
    } catch (error) {
      // The next part starts inside a template literal or a comment.
      if (!(error instanceof SyntaxError)) throw error;
    }
  }
  return text === "" ? files : undefined;
}

/** @type {(bundle: string) => string} The lines keep their numbers. */
export function instrument(bundle) {
  const clause = [...bundle.matchAll(EXPORTS)].at(-1);
  const end = clause?.index ?? bundle.length;
  const files = parseFiles(bundle.slice(0, end));
  if (!files) return bundle;
  const exported = new Set(clause?.[1].match(/[\w$]+/g));
  /** @type {Variables} */
  const variables = {
    declared: new Set(),
    written: new Set(),
    objects: new Set(),
    imports: new Map(),
    loaders: new Map(),
    assignments: new Map(),
    exported,
  };
  let count = 0;
  const statementWrappers = files.map(({ code, program }) => {
    const statements = program ? topLevelStatements(program) : [];
    const isPackage = PACKAGE_FILE.test(code);
    for (const statement of statements) addVariables(statement, isPackage, variables);
    return statements.filter(isMovable).map((statement) => wrapStatement(statement, count++, isPackage, variables));
  });
  const accesses = files.map(({ program }) => (program ? findAccesses(program, variables.declared) : []));
  for (const { name, use } of accesses.flat()) {
    if (use === "write") variables.written.add(name);
  }
  const parts = files.map(({ code }, index) => {
    const accessWrappers = accesses[index].flatMap((access) => wrapAccess(access, variables));
    return applyWrappers(code, [...statementWrappers[index], ...accessWrappers]);
  });
  return `${RUNTIME} ${parts.join("").slice(0, -1)} spragIsLoaded = true;\n${bundle.slice(end)}`;
}
