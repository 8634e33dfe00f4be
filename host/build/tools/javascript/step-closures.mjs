// Lets the SDK see the local variables that a step's function captures (workflow/closures.js).
//
// `w.step(name, code)` becomes `w.step(name, spragClosure(code, repeats, () => [captured, varying]))`. The wrapper
// returns `code`, so another object's `step` method is unaffected. esbuild has renamed all variables that shadow others.

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { parse } from "acorn";

/** @typedef {{ type: string, start: number, end: number, [member: string]: any }} Node */
/** @typedef {{ varies: boolean, definition?: Node }} Binding `definition` is that of a local function. */

const WRAPPER = `function spragClosure(code, repeats, read) {
  globalThis[globalThis.Symbol.for("sprag.runtime")].closure = { code, repeats, read };
  return code;
}
`;

/** @type {(node?: Node) => boolean} */
const isFunction = (node) => node?.type.includes("Function") ?? false;

/** @type {(node: Node, name: RegExp) => boolean} */
const isCallOf = (node, name) =>
  node.type === "CallExpression" && name.test(node.callee.name ?? node.callee.property?.name ?? "");

/** @type {(node: Node) => Node[]} Without the identifiers that name a property. */
function children(node) {
  const members = Object.keys(node).filter((name) => node.computed || (name !== "key" && name !== "property"));
  return members.flatMap((name) => node[name]).filter((child) => typeof child?.type === "string");
}

/** @type {(node: Node) => string[]} */
function usedNames(node) {
  if (node.type === "ThisExpression") return ["this"];
  return node.type === "Identifier" ? [node.name] : children(node).flatMap(usedNames);
}

/** @type {(pattern: Node) => string[]} */
function declaredNames(pattern) {
  if (pattern.type === "Identifier") return [pattern.name];
  const target = pattern.left ?? pattern.value;
  return (target ? [target] : children(pattern)).flatMap(declaredNames);
}

/** @type {(node: Node) => Node[]} */
function hoistedDeclarations(node) {
  if (isFunction(node)) return [];
  return node.kind === "var" ? [node] : children(node).flatMap(hoistedDeclarations);
}

/** @type {(scope: Node, repeats: boolean, bindings: Map<string, Binding>) => void} */
function addBindings(scope, repeats, bindings) {
  const parameters = scope.params ?? (scope.param ? [scope.param] : []);
  for (const name of parameters.flatMap(declaredNames)) bindings.set(name, { varies: repeats });
  const statements = isFunction(scope) ? hoistedDeclarations(scope.body) : (scope.cases ?? [scope]).flatMap(children);
  for (const statement of statements) {
    if (/^(Function|Class)Declaration$/.test(statement.type)) {
      bindings.set(statement.id.name, { varies: false, definition: statement });
    }
    const isConstant = statement.kind === "const";
    for (const { id, init } of statement.declarations ?? []) {
      const definition = isConstant && isFunction(init) ? init : undefined;
      for (const name of declaredNames(id)) bindings.set(name, { varies: repeats || !isConstant, definition });
    }
  }
}

/** @type {(expression: Node, bindings: Map<string, Binding>) => string[]} Also through local functions. */
function capturedNames(expression, bindings) {
  const names = new Set(usedNames(expression));
  for (const name of names) {
    const definition = bindings.get(name)?.definition;
    for (const inner of definition ? usedNames(definition) : []) names.add(inner);
  }
  return [...names].filter((name) => name === "this" || (bindings.has(name) && !bindings.get(name)?.definition));
}

/**
 * The wrapper's further arguments. `path` leads from the program to the call, and `workflows` has the workflows'
 * functions or their names. Any other function may be called in a loop.
 * @type {(path: Node[], workflows: Set<Node | string>) => string}
 */
function describeCall(path, workflows) {
  /** @type {Map<string, Binding>} */
  const bindings = new Map();
  let repeats = false;
  for (let index = 1; index < path.length; index++) {
    const node = path[index];
    const parent = path[index - 1];
    if (isFunction(node) && !isCallOf(parent, /^__async\d*$/)) {
      repeats = !workflows.has(node) && !workflows.has((node.id ?? parent.id)?.name);
    }
    repeats ||= /^(For|While|DoWhile)/.test(node.type);
    addBindings(node, repeats, bindings);
  }
  const [, code, options] = path[path.length - 1].arguments;
  const captured = capturedNames(code, bindings);
  const inputs = options ? [...captured, ...capturedNames(options, bindings)] : captured;
  const varying = inputs.filter((name) => bindings.get(name)?.varies);
  return `${repeats && inputs.length > 0}, () => [[${captured}], [${varying}]]`;
}

/** @type {(bundle: string) => string} The lines keep their numbers. */
export function exposeStepClosures(bundle) {
  /** @type {Set<Node | string>} */
  const workflows = new Set();
  /** @type {Node[][]} */
  const steps = [];
  /** @type {Node[]} */
  const path = [];
  // A package's long chain of operators would overflow a recursion.
  const pending = [{ node: parse(bundle, { ecmaVersion: "latest", sourceType: "module" }), depth: 0 }];
  for (let next; (next = pending.pop());) {
    const { node, depth } = next;
    path.length = depth;
    path.push(node);
    if (isCallOf(node, /^workflow\d*$/)) {
      for (const argument of node.arguments) workflows.add(argument.name ?? argument);
    } else if (
      node.callee?.property?.name === "step" &&
      node.arguments.length > 1 &&
      node.arguments[1].type !== "SpreadElement"
    ) {
      steps.push([...path]);
    }
    for (const child of children(node)) pending.push({ node: child, depth: depth + 1 });
  }
  const insertions = steps.flatMap((step) => {
    const { start, end } = step[step.length - 1].arguments[1];
    return [
      { at: start, text: "spragClosure((" },
      { at: end, text: `), ${describeCall(step, workflows)})` },
    ];
  });
  insertions.sort((a, b) => a.at - b.at);
  const parts = insertions.map(({ at, text }, index) => text + bundle.slice(at, insertions[index + 1]?.at));
  return bundle.slice(0, insertions[0]?.at) + parts.join("") + WRAPPER;
}
