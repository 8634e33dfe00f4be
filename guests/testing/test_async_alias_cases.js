// Like test_async_cases.js, for a bundle that has aliases and subclasses of `Promise`.

const Alias = Promise;
const construct = (Class, executor) => new Class(executor);

class Task extends Promise {}

class Deferred extends Promise {
  constructor() {
    super((_, reject) => reject(new Error("lost")));
  }
}

export const rejecting = {
  alias: () => void Alias.reject(new Error("lost")),
  subclass: () => void new Deferred(),
};

export const clean = {
  async identity() {
    const promise = new Alias((resolve) => setTimeout(resolve, 1));
    const checks = [
      Alias === Promise && Alias.name === "Promise",
      promise.constructor === Promise && Promise.resolve(promise) === promise,
      new Response("").arrayBuffer() instanceof Alias,
      Task.resolve().then() instanceof Task && !(promise instanceof Task),
    ];
    if (checks.includes(false)) throw new Error(`the build changed a class: ${checks}`);
    await promise;
  },
  // The build adds node:zlib for this class, and its streams have an alias.
  async failedDecompression() {
    const failing = new ReadableStream({ pull: (controller) => controller.error(new Error("handled")) });
    const read = (stream) => stream.pipeThrough(new DecompressionStream("gzip")).getReader().read();
    await Promise.allSettled([read(failing), read(new Blob(["not gzip data"]).stream())]);
    await new Promise((resolve) => setTimeout(resolve, 1));
  },
};

export const pending = {
  floatingAlias: () => void new Alias(() => {}),
  floatingArgument: async () => void construct(Promise, () => {}),
  floatingSubclass: () => void new Task(() => {}),
};
