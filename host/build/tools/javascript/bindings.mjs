// Adjusts the bindings that componentize-js generates for an engine that has no JIT and starts each message from a
// snapshot.

import { LAYOUT, openEngineState } from "./engine-state.mjs";
import { installGuards } from "./top-level/guards.mjs";
import { warmUpScript } from "./warm-up.mjs";
import { trackSections } from "./workflow-sections.mjs";

/** Starts each line that the guards print. */
export const REPORT_MARKER = "sprag-top-level ";

const UPDATE_VIEWS = "if ($memory.buffer !== heapBuffer) updateViews();";
const VIEWS = `
  let heapBuffer;
  let heap;
  let heapWords;
  function updateViews() {
    heapBuffer = $memory.buffer;
    heap = new Uint8Array(heapBuffer);
    heapWords = new Uint32Array(heapBuffer);
    dv = new DataView(heapBuffer);
  }
`;

/** @type {[RegExp, string][]} */
const REPLACEMENTS = [
  [/^defineBuiltinModule\(/gm, "defineInterface("],
  [/^\s*_debugLog\('[^']*'(, \{[^}]*\})?\);$/gm, ""],
  // The original checks for memory growth on every field access. Only a new address can lie outside the current view.
  [/dataView\(\$memory\)/g, "dv"],
  [/(= \$(realloc|import_[\w$]+)\(.*;|^async function export_.*\{)$/gm, `$& ${UPDATE_VIEWS.replace("$", "$$$$")}`],
  [/new Uint8Array\(\$memory\.buffer\.slice\((.*)\)\);$/gm, "heap.slice($1);"],
  // Each view takes as long to create as a short copy. The SDK's bytes are always a Uint8Array.
  [
    /^\s*(valData\d+) = new Uint8Array\((val\d+)\.buffer .*\s+const (out\d+) = new Uint8Array\(\$memory\.buffer, (\w+), .*\s+\3\.set\(\1\);$/gm,
    "if ($2.BYTES_PER_ELEMENT === 1) heap.set($2, $4); else { $& }",
  ],
  [/(?<=\.decode\(new Uint8Array\()\$memory\.buffer/g, "heapBuffer"],
  // The engine has freed the previous call's arena. A request that was left over must not become one of this call.
  [/^async function export_.*?\{/gm, "$& arena = 0; beforeImport = undefined;"],
  // An empty list needs no allocation, only an aligned address.
  [/(var result\d+ = )(\$realloc\(0, 0, (\d), (len\d+) \* \d+\))/g, "$1$4 === 0 ? $3 : $2"],
  // An address is always aligned to one byte.
  [/^\s*if \(\w+ % 1 !== 0\) throw .*$/gm, ""],
  // The original measures the string one character at a time.
  [
    /^ {2}\/\/ Compute the exact allocation size[^]*?^\}/m,
    `const bytes = TEXT_ENCODER_UTF8.encode(s), len = bytes.length, ptr = realloc(0, 0, 1, len);
     ${UPDATE_VIEWS}
     heap.set(bytes, ptr);
     return { ptr, len }; }`,
  ],
  // A synchronous handler needs no promise.
  [
    /^async (function export_handle[^]*?)let ret;\s*try \{\s*const \w+ = await handle\((\{[^}]*\})\);[^]*?getErrorPayload.*\s*\}/m,
    "$1 return callHandler($2, arg1); }\nfunction storeResult(ret, arg1) { beforeImport?.(); allocations.length = 0;",
  ],
  [/^function export_handle.*\{/m, "$& if (arg0 === 0) { clearFreeMemory(); return runWarmUps(); }"],
];

/** @type {[RegExp, string][]} These apply to worlds with resources, such as those of HTTP. */
const RESOURCE_REPLACEMENTS = [
  // The engine never calls a finalizer, and registering one is slow. The SDK disposes of its resources.
  [/^\s*finalizationRegistry_[\w$]+\.(un)?register\(.*\);$/gm, ""],
  [
    /Object\.defineProperty\((\w+), symbolRscHandle, \{ writable: true, value: (\w+)\}\);/g,
    "$1[symbolRscHandle] = $2;",
  ],
  // Every response ends with this error, and a new one would capture the stack.
  [/^const hasOwnProperty =/m, 'const STREAM_CLOSED = new ComponentError({ tag: "closed" });\n$&'],
  [/throw (new ComponentError\(retCopy\.val\))/g, 'throw retCopy.val?.tag === "closed" ? STREAM_CLOSED : $1'],
];

/** @type {[RegExp, string][]} A world need not have fields of all these types. */
const FIELD_REPLACEMENTS = [
  // An index costs a third of a call. The canonical ABI aligns every field.
  [/\bdv\.getUint8\((\w+ \+ \d+), true\)/g, "heap[$1]"],
  [/\bdv\.getUint32\((\w+ \+ \d+), true\)/g, "heapWords[($1) >>> 2]"],
  [/\bdv\.getInt32\((\w+ \+ \d+), true\) >>> 0/g, "heapWords[($1) >>> 2]"],
  [/\bdv\.setInt8\((\w+ \+ \d+), (.*), true\);$/gm, "heap[$1] = $2;"],
  [/\bdv\.set(?:Int|Uint)32\((\w+ \+ \d+), (.*), true\);$/gm, "heapWords[($1) >>> 2] = $2;"],
  [/(?<!function )\btoUint32\((\w+)\)/g, "($1 >>> 0)"],
];

const IMPORT_FUNCTION = /^function import_[^]*?^\}/gm;
const IMPORT_CALL = /^.*\$import_[\w$]+\(.*$/m;
const COMPUTE_IMPORT = "import_sprag_handler_compute_";
const SMALL_BYTES = 256;
const BYTES_ALLOCATION = /^\s*var (ptr\d+) = \$realloc\(0, 0, 1, (len\d+) \* 1\);/gm;

// The engine frees an import's arguments only when `handle` returns, so large ones are freed after each call.
const ARGUMENTS = `
  const allocations = [];
  function freeAllocations() {
    while (allocations.length > 0) $dealloc(allocations.pop());
  }
`;

/** @type {(importFunction: string) => string} */
function freeArguments(importFunction) {
  if (!importFunction.includes("$realloc")) return importFunction;
  return importFunction
    .replace(BYTES_ALLOCATION, `$& if ($2 > ${SMALL_BYTES}) allocations.push($1);`)
    .replace(IMPORT_CALL, "$& if (allocations.length > 0) freeAllocations();");
}

/** Most steps and requests pass some of these. They must be ASCII, and fit in a slot. */
const COMMON_STRINGS = ["application/json", "accept", "*/*", "content-type", "POST", "GET", "text/plain;charset=UTF-8"];
const SLOT_BYTES = 24;
const COMMON_BYTES = COMMON_STRINGS.length * SLOT_BYTES;
const ARENA_BYTES = 1024;

// Small arguments share one allocation, which starts with the common strings. It is reused after `compute`, which a
// handler may call in a long loop.
const ARENA = `
  const commonStrings = ${JSON.stringify(COMMON_STRINGS)};
  const commonBytes = TEXT_ENCODER_UTF8.encode(commonStrings.map((text) => text.padEnd(${SLOT_BYTES})).join(""));
  let arena = 0;
  let arenaUsed = 0;
  let storedLength = 0;
  function createArena() {
    arena = $realloc(0, 0, 8, ${ARENA_BYTES});
    arenaUsed = ${COMMON_BYTES};
    ${UPDATE_VIEWS}
    heap.set(commonBytes, arena);
  }
  function allocate(alignment, size) {
    if (arena === 0) createArena();
    if (size <= ${SMALL_BYTES} && arenaUsed + size <= ${ARENA_BYTES}) {
      const address = arena + arenaUsed;
      arenaUsed += (size + 7) & ~7;
      return address;
    }
    const address = $realloc(0, 0, alignment, size);
    ${UPDATE_VIEWS}
    return address;
  }
  // Returns the address, and sets storedLength.
  function storeString(text) {
    const slot = commonStrings.indexOf(text);
    if (slot >= 0) {
      if (arena === 0) createArena();
      storedLength = text.length;
      return arena + slot * ${SLOT_BYTES};
    }
    if (typeof text !== "string") throw new TypeError("expected a string, received [" + typeof text + "]");
    const bytes = TEXT_ENCODER_UTF8.encode(text);
    storedLength = bytes.length;
    const address = allocate(1, storedLength);
    heap.set(bytes, address);
    return address;
  }
`;
const STRING_ARGUMENT = /var encodeRes = _utf8AllocateAndEncode\((\w+),.*\s+var (ptr\d+)=.*\s+var (len\d+) =.*/g;

/** @type {(importFunction: string) => string} */
function useArena(importFunction) {
  if (!importFunction.includes("$realloc")) return importFunction;
  const rewritten = importFunction
    .replace(STRING_ARGUMENT, "var $2 = storeString($1), $3 = storedLength;")
    .replace(/\$realloc\(0, 0, (.*)/g, (_, rest) => `allocate(${rest.replace(UPDATE_VIEWS, "")}`);
  if (!importFunction.includes(COMPUTE_IMPORT)) return rewritten;
  return rewritten.replace(IMPORT_CALL, `$& arenaUsed = ${COMMON_BYTES};`);
}

/** Lets `fetch` postpone a request without changing its place among the handler's host calls and its result. */
const BEFORE_IMPORT = `
  let beforeImport;
  host.setBeforeImport = (callback) => void (beforeImport = callback);
`;

/** @type {(importFunction: string) => string} */
const addHook = (importFunction) => importFunction.replace(/^function .*?\) \{/, "$& beforeImport?.();");

/** The engine expects a promise from every export. */
const CALL_HANDLER = `
  const FINISHED = Promise.resolve();
  const toPromise = contentGlobal.Promise.resolve.bind(contentGlobal.Promise);
  function callHandler(message, address) {
    const succeed = (val) => storeResult(val?.tag === "ok" || val?.tag === "err" ? val : { tag: "ok", val }, address);
    const fail = (error) => storeResult({ tag: "err", val: getErrorPayload(error) }, address);
    let result;
    try {
      result = handle(message);
    } catch (error) {
      return Promise.reject(error).catch(fail);
    }
    if (typeof result?.then === "function") return toPromise(result).then(succeed, fail);
    succeed(result);
    return FINISHED;
  }
`;

/** Shares the imports with Sprag's scripts in the bundle, which cannot know whether the world has an interface. */
const HOST = `
  const host = (${installGuards})(contentGlobal, "${REPORT_MARKER}");
  contentGlobal[Symbol.for("sprag.host")] = host;
  function defineInterface(name, members) {
    if (name.startsWith("sprag:handler/workflow@")) (${trackSections})(host, members);
    host.imports[name.split("@")[0]] = members;
    defineBuiltinModule(name, members);
  }
`;

const ENGINE = `
  host.engine = (${openEngineState})(contentGlobal, $memory, ${JSON.stringify(LAYOUT)});
`;

/** @type {(name: string) => string[]} The interface and the function, unless the import is one of WASI's. */
const splitName = (name) => /^\$import_sprag_handler_([a-z]+)\w*\$(?:.*\$)?(\w+)$/.exec(name)?.slice(1) ?? [];

/** @type {(name: string) => string} */
function apiName(name) {
  const [area, member] = splitName(name);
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
    host.refuseImports = () => {
      ${imports.map((name) => `${name} = () => host.refuse("${apiName(name)}");`).join(" ")}
    };
    host.replaceImports = (replace) => {
      const previous = [${imports}];
      ${imports.map((name) => `${name} = replace("${splitName(name).join(".")}") ?? ${name};`).join(" ")}
      return () => void ([${imports}] = previous);
    };
    host.allowImports = () => void ([${imports}] = real);
    host.warmUp = runWarmUps;
    host.refuseImports();
    const bind = bindExports;
    bindExports = (name) => {
      host.allowImports();
      host.finishLoading();
      bind(name);
      if (host.wrapHandle) handle = host.wrapHandle(handle);
    };
  }`;

/**
 * The interpreter looks up a global by its name on every use, but a function's variable by its position.
 * @type {(script: string) => string}
 */
function inFunctionScope(script) {
  const exports = script.match(/(?<=^(?:async )?function )export_[\w$]+/gm);
  return `(function ({ Array, BigInt, Uint8Array }) { ${script}
    Object.assign(globalThis, { bindExports, ${exports} });
  })(globalThis);`;
}

/** @type {(bindings: string) => string} */
export function tuneBindings(bindings) {
  const hasResources = bindings.includes("$resource_import$");
  for (const [pattern, replacement] of [...REPLACEMENTS, ...(hasResources ? RESOURCE_REPLACEMENTS : [])]) {
    if (bindings.search(pattern) < 0) throw new Error(`the generated bindings do not contain ${pattern}`);
    bindings = bindings.replace(pattern, replacement);
  }
  for (const [pattern, replacement] of FIELD_REPLACEMENTS) bindings = bindings.replace(pattern, replacement);
  bindings = bindings.replace(IMPORT_FUNCTION, (code) => addHook(useArena(freeArguments(code))));
  // `compute` has no effects, so it is neither refused nor replaced with a fake.
  const imports = [...new Set(bindings.match(/\$import_[\w$]+/g))].filter((name) => !name.includes(COMPUTE_IMPORT));
  const destructors = new Set(bindings.match(/\$resource_import\$[\w$]+/g));
  return inFunctionScope(
    HOST +
      BEFORE_IMPORT +
      VIEWS +
      CALL_HANDLER +
      bindings +
      ARGUMENTS +
      ARENA +
      ENGINE +
      warmUpScript([...imports, ...destructors]) +
      refuseImports(imports),
  );
}
