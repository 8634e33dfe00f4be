// Adjusts the bindings that componentize-js generates for an engine that has no JIT and starts each message from a
// snapshot.

import { installGuards } from "./top-level/guards.mjs";

/** Starts each line that the guards print. */
export const REPORT_MARKER = "sprag-top-level ";

/** @type {[RegExp, string][]} */
const REPLACEMENTS = [
  [/^defineBuiltinModule\(/gm, "defineInterface("],
  [/^\s*_debugLog\('[^']*'(, \{[^}]*\})?\);$/gm, ""],
  // The original checks for memory growth on every field access. Only a new address can lie outside the current view.
  [/dataView\(\$memory\)/g, "dv"],
  [/(= \$(realloc|import_[\w$]+)\(.*;|^async function export_.*\{)$/gm, "$& dataView($$memory);"],
  // The original measures the string one character at a time.
  [
    /^ {2}\/\/ Compute the exact allocation size[^]*?^\}/m,
    `const bytes = TEXT_ENCODER_UTF8.encode(s), len = bytes.length, ptr = realloc(0, 0, 1, len);
     new Uint8Array(memory.buffer, ptr, len).set(bytes);
     return { ptr, len }; }`,
  ],
];

/**
 * The engine creates built-ins, object shapes and inline caches on first use, which every message would repeat. This
 * code runs the SDK's warm-up function against fake imports before the snapshot. It never calls the author's handler.
 * @type {(imports: string[]) => string}
 */
const warmUp = (imports) => `
  {
    // In the canonical ABI, zeros are an empty message, and a successful result with an empty value.
    const zeros = () => {
      const address = $realloc(0, 0, 8, 256);
      new Uint8Array($memory.buffer, address, 256).fill(0);
      return address;
    };
    const bind = bindExports;
    bindExports = (name) => {
      bind(name);
      // Free heap space spares most messages from growing the memory, which makes their restore slower.
      $dealloc($realloc(0, 0, 8, 3 << 20));
      const real = [handle, ${imports}];
      ${imports.map((name) => `${name} = zeros;`).join(" ")}
      // The promise never settles, so no continuation is left in the job queue.
      handle = (message) => {
        contentGlobal[Symbol.for("sprag.runtime")]?.runWarmUp(message);
        return new Promise(() => {});
      };
      for (let round = 0; round < 20; round++) export_handle(zeros(), zeros());
      [handle, ${imports}] = real;
    };
  }`;

/** Shares the imports with Sprag's scripts in the bundle, which cannot know whether the world has an interface. */
const HOST = `
  const host = (${installGuards})(contentGlobal, "${REPORT_MARKER}");
  contentGlobal[Symbol.for("sprag.host")] = host;
  function defineInterface(name, members) {
    host.imports[name.split("@")[0]] = members;
    defineBuiltinModule(name, members);
  }
`;

/** @type {(name: string) => string} */
function apiName(name) {
  const [, area, member] = /^\$import_sprag_handler_([a-z]+)\w*\$(?:.*\$)?(\w+)$/.exec(name) ?? [];
  if (!area) return "the HTTP client";
  return area === "outgoing" ? `${member}()` : area === "log" ? "log" : `${area}.${member}()`;
}

/**
 * Until the exports are bound, calling an import would stop the engine without a JavaScript stack.
 * @type {(imports: string[]) => string}
 */
const refuseImports = (imports) => `
  {
    const real = [${imports}];
    ${imports.map((name) => `${name} = () => host.refuse("${apiName(name)}");`).join(" ")}
    const bind = bindExports;
    bindExports = (name) => {
      [${imports}] = real;
      host.finishLoading();
      bind(name);
    };
  }`;

/** @type {(bindings: string) => string} */
export function tuneBindings(bindings) {
  for (const [pattern, replacement] of REPLACEMENTS) {
    if (bindings.search(pattern) < 0) throw new Error(`the generated bindings do not contain ${pattern}`);
    bindings = bindings.replace(pattern, replacement);
  }
  const imports = [...new Set(bindings.match(/\$import_[\w$]+/g))];
  const spragImports = imports.filter((name) => name.startsWith("$import_sprag_"));
  return HOST + bindings + warmUp(spragImports) + refuseImports(imports);
}
