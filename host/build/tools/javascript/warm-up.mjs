// The engine creates built-ins, object shapes and regular expressions on first use, which every message would repeat.
// This script runs the SDK's warm-up functions against fake imports before the snapshot. It never calls the handler.

/**
 * Returns the fake for an import, by its name in the bindings. Runs in the engine, so it can use only its arguments.
 * @type {(memory: { buffer: ArrayBuffer }, realloc: (...layout: number[]) => number) => (name: string) => Function}
 */
function createFakes(memory, realloc) {
  /** @type {(bytes: ArrayLike<number>, size?: number) => number} */
  const store = (bytes, size = 256) => {
    const address = realloc(0, 0, 8, size);
    new Uint8Array(memory.buffer, address, size).fill(0).set(bytes);
    return address;
  };
  /** @type {(...values: number[]) => number} */
  const words = (...values) => store(new Uint8Array(Uint32Array.from(values).buffer));
  /** @type {(value: string) => number[]} */
  const text = (value) => [store([...value].map((character) => character.charCodeAt(0))), value.length];
  let reads = 0;
  // In the canonical ABI, zeros are an empty message, and a successful result with an empty value.
  /** @type {Record<string, () => number>} */
  const responses = {
    outputStream$method$checkWrite: () => words(0, 0, 65536),
    futureIncomingResponse$method$get: () => words(1),
    incomingResponse$method$status: () => 200,
    fields$method$entries: () => words(words(...text("content-type"), ...text("application/json; charset=utf-8")), 1),
    // The body, and then the error `closed`.
    inputStream$method$blockingRead: () => (reads++ % 2 ? words(1, 1) : words(0, ...text('{"a":1}'))),
  };
  // The setters of a request return their result directly, not its address.
  const fallback = (/** @type {string} */ name) => (name.includes("$method$set") ? () => 0 : () => words());
  return (name) => responses[name.slice(name.indexOf("$", 1) + 1)] ?? fallback(name);
}

/** @type {(imports: string[]) => string} */
export const warmUp = (imports) => `
  {
    const fake = (${createFakes})($memory, $realloc);
    const zeros = fake("");
    const bind = bindExports;
    bindExports = (name) => {
      bind(name);
      // Free heap space spares most messages from growing the memory, which makes their restore slower.
      $dealloc($realloc(0, 0, 8, 3 << 20));
      const real = [handle, ${imports}];
      ${imports.map((name) => `${name} = fake("${name}");`).join(" ")}
      handle = (message) => {
        try {
          contentGlobal[Symbol.for("sprag.runtime")]?.runWarmUp(message);
        } catch (error) {
          contentGlobal.console.log("warning: cannot warm up the SDK, so each message will be slower: " + error);
        }
        return { tag: "done" };
      };
      for (let round = 0; round < 2; round++) export_handle(zeros(), zeros());
      [handle, ${imports}] = real;
    };
  }`;
