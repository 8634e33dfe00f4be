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
};

export const pending = {
  floatingAlias: () => void new Alias(() => {}),
  floatingArgument: async () => void construct(Promise, () => {}),
  floatingSubclass: () => void new Task(() => {}),
};
