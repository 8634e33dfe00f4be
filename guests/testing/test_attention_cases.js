// Workflows that depend on what their function awaits. The test host and the build follow promises in different ways,
// so workflow-attention.test.js and component.test.mjs both run these.
//
// An event is a number of milliseconds that pass, CANCEL, or a signal as [type, body].

const CANCEL = ["sprag.CancelWorkflow", {}];
const HOUR = 3_600_000;

const identity = (value) => value;
const rethrow = (error) => Promise.reject(error);
const next = async (w, type) => (await w.receive(type)).json();
const nameOf = (error) => error.name;

async function* generate(open) {
  yield await open();
}

async function* delegate(open) {
  yield* generate(open);
}

async function firstOf(items) {
  for await (const item of items) return item;
}

/** Runs tasks one at a time, each from the end of the previous one. */
function createQueue() {
  const jobs = [];
  async function drain() {
    for (; jobs.length > 0; jobs.shift()) jobs[0].resolve(await jobs[0].task());
  }
  return (task) => new Promise((resolve) => jobs.push({ task, resolve }) === 1 && drain());
}

/** Ways to derive a promise from an operation. */
const wrappers = {
  direct: (open) => open(),
  then: (open) => open().then(identity).then(identity),
  catch: (open) => open().catch(rethrow),
  finally: (open) => open().finally(identity),
  helper: async (open) => await open(),
  "returning helper": async (open) => open(),
  "nested helpers": async (open) => (await null) ?? (await wrappers.helper(open)),
  callback: (open) => Promise.resolve().then(open),
  "finally callback": (open) => {
    let operation;
    const finished = Promise.resolve().finally(() => (operation = open()));
    return finished.then(() => operation);
  },
  all: (open) => Promise.all([open(), 1]).then(([value]) => value),
  allSettled: (open) => Promise.allSettled([open()]).then(([{ value }]) => value),
  race: (open) => Promise.race([open()]),
  any: (open) => Promise.any([wrappers.helper(open)]),
  resolve: (open) => new Promise((resolve) => resolve(open())),
  executor: (open) => new Promise((resolve, reject) => open().then((value) => resolve(value), reject)),
  // eslint-disable-next-line no-async-promise-executor
  "async executor": (open) => new Promise(async (resolve) => resolve(await open())),
  generator: (open) => firstOf(generate(open)),
  "delegating generator": (open) => firstOf(delegate(open)),
  "for await": (open) => firstOf([open()]),
  thenable: (open) => ({ then: (resolve, reject) => open().then(identity).then(resolve, reject) }),
};

/** Ways to limit an operation to half a second. */
const timeouts = {
  "Promise.any": (w, open) => Promise.any([wrappers.helper(open), w.sleep(500)]),
  "new Promise": (w, open) =>
    new Promise((resolve, reject) => {
      open().then(resolve).catch(reject);
      w.sleep(500).then(resolve, reject);
    }),
};
for (const [name, wrap] of Object.entries(wrappers)) {
  timeouts[name] = (w, open) => Promise.race([wrap(open), wrap(() => w.sleep(500))]);
}

/** A step whose tries fail for the first second, and which returns the time of its last one. */
function slowStep(w, options) {
  const began = Date.now();
  const code = () => {
    if (Date.now() < began + 1000) throw "busy";
    return Date.now() - began;
  };
  return w.step("slow", code, options);
}

async function collect(w, items) {
  for (;;) items.push(await next(w, "A"));
}

export const cases = {
  "a collector gets the signals that no awaited receive takes": {
    async run(w) {
      const items = [];
      collect(w, items);
      const first = await next(w, "A");
      await Promise.race([next(w, "B"), w.sleep(HOUR)]);
      return [first, items];
    },
    events: [
      ["A", 1],
      ["A", 2],
      ["A", 3],
      ["B", 4],
    ],
    result: [1, [2, 3]],
  },
  "a loser with another callback continues": {
    async run(w) {
      const items = [];
      const collector = collect(w, items);
      collector.catch(identity);
      await Promise.race([collector, w.sleep(10)]);
      await w.receive("B");
      return items;
    },
    events: [10, ["A", 1], ["B", 2]],
    result: [1],
  },
  "a collector continues after a promise that it would resolve has lost": {
    async run(w) {
      const items = [];
      let notify;
      const first = new Promise((resolve) => (notify = resolve));
      collect(w, { push: (item) => notify(items.push(item)) }).finally(identity);
      await Promise.race([first, w.sleep(10)]);
      await w.receive("B");
      return items;
    },
    events: [10, ["A", 1], ["B", 2]],
    result: [1],
  },
  "a listener with two callbacks continues after an unrelated promise has lost": {
    async run(w) {
      const items = [];
      let notify;
      const first = new Promise((resolve) => (notify = resolve));
      next(w, "A").then((item) => items.push(item), rethrow);
      w.sleep(HOUR).then(() => notify());
      await Promise.race([first, w.sleep(10)]);
      await w.receive("B");
      return items;
    },
    events: [10, ["A", 1], ["B", 2]],
    result: [1],
  },
  "a loser with a cleanup leaves the signal to a listener": {
    async run(w) {
      const pending = new Set(["A"]);
      const approval = next(w, "A");
      approval.finally(() => pending.delete("A"));
      await Promise.race([approval, w.sleep(10)]);
      let notify;
      const later = new Promise((resolve) => (notify = resolve));
      next(w, "A").then((item) => notify(item));
      return await later;
    },
    events: [10, ["A", 1]],
    result: 1,
  },
  "a loser continues if its finally sets a flag": {
    async run(w) {
      let isDone = false;
      const approval = next(w, "A");
      approval.finally(() => (isDone = true));
      await Promise.race([approval, w.sleep(10)]);
      while (!isDone) await w.sleep(10);
      return approval;
    },
    events: [10, ["A", 1], 10],
    result: 1,
  },
  "a job's receive takes a cancellation before a later signal, also beside another job's step": {
    async run(w) {
      const enqueue = queues["awaiting worker"](2);
      const tasks = [() => next(w, "A"), () => slowStep(w, { cancellable: false })];
      return [await Promise.race(tasks.map((task) => enqueue(task))).catch(nameOf), await next(w, "A")];
    },
    events: [CANCEL, ["A", 1], 1010],
    result: ["Cancelled", 1],
  },
  "a loser is raced again": {
    async run(w) {
      const approval = next(w, "A");
      for (let round = 0; ; round++) {
        const value = await Promise.race([approval, w.sleep(100)]);
        if (value) return [round, value];
        await w.sleep(100);
      }
    },
    events: [350, ["A", 7], 50],
    result: [2, 7],
  },
  "a deadline that is raced again precedes a later signal": {
    async run(w) {
      const deadline = w.sleep(250);
      const items = [];
      for (;;) {
        const signal = await Promise.race([w.receive("A"), deadline]);
        if (!signal) return [items, await next(w, "A")];
        items.push(signal.json());
        await w.sleep(300);
      }
    },
    events: [["A", 1], ["A", 2], 400, ["A", 3], 600],
    result: [[1, 2], 3],
  },
  "a timeout that awaits its promise inside an executor leaves a late signal": {
    async run(w) {
      const withTimeout = (promise) =>
        new Promise((resolve) => {
          const forward = async () => resolve(await promise);
          w.sleep(100).then(() => resolve("late"));
          forward();
        });
      const results = [await withTimeout(next(w, "A")), await withTimeout(w.receive("A"))];
      await w.sleep(100);
      return [...results, await withTimeout(next(w, "A"))];
    },
    events: [250, ["A", 7], 150],
    result: ["late", "late", 7],
  },
  "a queue's loop outlasts the executor that has started it": {
    run(w) {
      const enqueue = createQueue();
      return Promise.race([Promise.all(["A", "B"].map((type) => enqueue(() => next(w, type)))), w.sleep(HOUR)]);
    },
    events: [
      ["A", 1],
      ["B", 2],
    ],
    result: [1, 2],
  },
  "a loser starts no step until it is awaited again": {
    async run(w) {
      const began = Date.now();
      const late = w.sleep(200).then(() => w.step("late", () => Date.now() - began, { args: [] }));
      await Promise.race([late, w.sleep(100)]);
      await w.sleep(400);
      await w.sleep(500);
      return late;
    },
    events: [1000],
    result: 1000,
  },
  "a losing step that has begun keeps its result for a later await": {
    async run(w) {
      const began = Date.now();
      const step = (name) => w.step(name, () => Date.now() - began);
      const parts = [step("winner"), step("direct"), step("wrapped").then(identity)];
      await Promise.race(parts);
      await w.sleep(HOUR);
      return (await Promise.all(parts)).map((elapsed) => elapsed < HOUR);
    },
    events: [HOUR],
    result: [true, true, true],
  },
  "a loser continues if only its callback can resume the function": {
    async run(w) {
      let finish;
      const finished = new Promise((resolve) => (finish = resolve));
      await Promise.race([next(w, "A").then((value) => finish(value)), w.sleep(10)]);
      const first = await finished;
      return [first, await next(w, "A")];
    },
    events: [10, ["A", 1], ["A", 2]],
    result: [1, 2],
  },
  "a failed join's steps continue, and its receives take no signal": {
    async run(w) {
      const step = slowStep(w);
      await Promise.all([step, next(w, "A"), Promise.reject(new Error("no"))]).catch(identity);
      await w.sleep(5000);
      return [await step, await next(w, "A")];
    },
    events: [["A", 1], 5000],
    result: [1000, 1],
  },
  "an async generator gets signals and the cancellation": {
    async run(w) {
      async function* signals() {
        for (;;) yield next(w, "A");
      }
      const items = [];
      try {
        for await (const item of signals()) items.push(item);
      } catch (error) {
        return [items, error.name];
      }
    },
    events: [["A", 1], ["A", 2], CANCEL],
    result: [[1, 2], "Cancelled"],
  },
  "only an awaited wait raises the cancellation, and background code does not end the compensation": {
    async run(w) {
      w.sleep(HOUR);
      w.sleep(HOUR).then(identity);
      collect(w, []);
      await Promise.race([w.sleep(HOUR).then(identity), w.step("quote", () => 1)]);
      await slowStep(w, { cancellable: false });
      const error = await w.sleep(2000).catch(nameOf);
      await w.sleep(10);
      return [error, await w.step("refund", () => "refunded")];
    },
    events: [CANCEL, 1010],
    result: ["Cancelled", "refunded"],
  },
  "the parts of a cancelled race compensate": {
    async run(w) {
      let refund = "none";
      const order = w.receive("A").catch(async () => (refund = await w.step("refund", () => "refunded")));
      await Promise.race([order, w.sleep(HOUR)]).catch(() => w.sleep(10));
      return refund;
    },
    events: [CANCEL, 10],
    result: "refunded",
  },
  "a cancellation ends a function whose promise has no rejection callback": {
    run: (w) => new Promise((resolve) => w.sleep(HOUR).then(resolve)),
    events: [CANCEL],
    phase: "cancelled",
  },
  "a chain can be longer than the stack is deep": {
    async run(w) {
      let chain = next(w, "A");
      for (let link = 0; link < 3000; link++) chain = chain.then(identity);
      await Promise.race([chain, w.sleep(10)]);
      return next(w, "A");
    },
    events: [10, ["A", 1]],
    result: 1,
  },
};

for (const [name, withTimeout] of Object.entries(timeouts)) {
  cases[`a losing receive takes no signal, and a losing step is not retried: ${name}`] = {
    async run(w) {
      let step;
      await withTimeout(w, () => w.receive("A"));
      await withTimeout(w, () => (step = slowStep(w)));
      await w.sleep(4500);
      const approval = await withTimeout(w, () => w.receive("A"));
      return [approval?.json(), await step];
    },
    events: [2000, ["A", "approved"], 3500],
    result: ["approved", 5000],
  };
}

/** Returns functions that run a job when one of `size` slots is free, and that free a slot. */
function createSlots(size) {
  const backlog = [];
  return {
    acquire: (job) => (size-- > 0 ? job() : backlog.push(job)),
    release: () => size++ < 0 && backlog.shift()(),
  };
}

/** The ways in which libraries run tasks one at a time. Those with a parameter can run several. */
export const queues = {
  loop: createQueue,
  "awaiting worker"(size = 1) {
    const { acquire, release } = createSlots(size);
    const work = async (task, resolve) => {
      try {
        resolve(await task());
      } catch (error) {
        resolve(rethrow(error));
      }
      queueMicrotask(release);
    };
    return (task) => new Promise((resolve) => void acquire(() => work(task, resolve)));
  },
  "forwarding worker"(size = 1) {
    const { acquire, release } = createSlots(size);
    const work = async (task, resolve) => {
      await null;
      const result = task();
      resolve(result);
      await result;
      release();
    };
    return (task) => new Promise((resolve) => void acquire(() => work(task, resolve)));
  },
  callbacks(size = 1) {
    const { acquire, release } = createSlots(size);
    const work = (task, resolve) =>
      task().then((value) => {
        resolve(value);
        release();
      });
    return (task) => new Promise((resolve) => void acquire(() => work(task, resolve)));
  },
  chain() {
    let tail = Promise.resolve();
    return (task) => {
      const result = tail.then(task);
      tail = result.catch(() => {});
      return result;
    };
  },
  "task outside the executor"(size = 1) {
    const { acquire, release } = createSlots(size);
    return (task) => {
      let outcomes;
      const result = new Promise((resolve, reject) => (outcomes = [resolve, reject]));
      const finishWith = (settle) => (outcome) => {
        settle(outcome);
        release();
      };
      acquire(() => task().then(...outcomes.map(finishWith)));
      return result;
    };
  },
  "release in finally"(size = 1) {
    const { acquire, release } = createSlots(size);
    return (task) => {
      const result = new Promise((resolve) => void acquire(resolve)).then(task);
      result.finally(release).catch(() => {});
      return result;
    };
  },
  "release in then"() {
    let tail = Promise.resolve();
    return (task) => {
      let release;
      const result = tail.then(task);
      tail = new Promise((resolve) => (release = resolve));
      result.then(release, release);
      return result;
    };
  },
};

for (const [name, create] of Object.entries(queues)) {
  for (const [start, delays] of Object.entries({ "at once": [], "after another job": [10] })) {
    cases[`a queued loser takes no signal until it is awaited again: ${name}, started ${start}`] = {
      async run(w) {
        const enqueue = create();
        for (const delay of delays) enqueue(() => w.sleep(delay));
        const loser = enqueue(() => w.sleep(10).then(() => next(w, "A")));
        await Promise.race([loser, w.sleep(100)]);
        await w.receive("B");
        return [await next(w, "A"), await Promise.race([loser, w.sleep(HOUR)])];
      },
      events: [100, ["A", 1], ["B", 0], ["A", 2]],
      result: [1, 2],
    };
  }
  cases[`a queued loser continues only for a job that needs its slot: ${name}`] = {
    async run(w) {
      const enqueue = create();
      const other = create();
      const loser = enqueue(() => next(w, "A"));
      await Promise.race([next(w, "A"), loser, w.sleep(100)]);
      await Promise.all([1, 2, 3].map(() => other(() => w.sleep(10))));
      const kept = await next(w, "A");
      return [kept, await Promise.race([enqueue(() => next(w, "B")), w.sleep(HOUR)]), await loser];
    },
    events: [100, ["A", 1], 30, ["A", 2], ["B", 3]],
    result: [1, 3, 2],
  };
  cases[`a loser in nested queues takes no signal, and a collector beside it does: ${name}`] = {
    async run(w) {
      const items = [];
      const loser = create()(() => create()(() => next(w, "A")));
      collect(w, items);
      await Promise.race([loser, w.sleep(100)]);
      await w.receive("B");
      return items;
    },
    events: [100, ["A", 1], ["B", 0]],
    result: [1],
  };
  cases[`a collector outlives its job, also beside a queued loser: ${name}`] = {
    async run(w) {
      const enqueue = create();
      const items = [];
      enqueue(() => {
        collect(w, items);
        return w.sleep(10);
      });
      await Promise.race([enqueue(() => w.sleep(HOUR)), w.sleep(100)]);
      await w.receive("B");
      return items;
    },
    events: [100, ["A", 1], ["A", 2], ["B", 0]],
    result: [1, 2],
  };
}

/** A lock that its holder releases in its own `finally` block. */
export function createMutex(size = 1) {
  const { acquire, release } = createSlots(size);
  return async (task) => {
    await new Promise((resolve) => void acquire(resolve));
    try {
      return await task();
    } finally {
      release();
    }
  };
}

/** The step's result has a shape that no preview can guess. */
async function approve(w, type) {
  const value = await next(w, type);
  return (await w.step(`approve ${type}`, () => ({ values: [value] }))).values[0];
}

const locks = { mutex: createMutex, worker: queues["awaiting worker"], finally: queues["release in finally"] };

for (const [name, create] of Object.entries(locks)) {
  cases[`only the loser whose slot is needed takes a signal: ${name}`] = {
    async run(w) {
      const enqueue = create();
      const needed = enqueue(() => approve(w, "B"));
      await Promise.race([create()(() => approve(w, "A")), approve(w, "A"), needed, w.sleep(100)]);
      return [await enqueue(() => next(w, "A")), await needed];
    },
    events: [100, ["A", 1], ["B", 2]],
    result: [1, 2],
  };
  cases[`either of two losers can free a slot: ${name}`] = {
    async run(w) {
      const enqueue = create(2);
      const losers = ["A", "B"].map((type) => enqueue(() => approve(w, type)));
      await Promise.race([...losers, w.sleep(100)]);
      await enqueue(() => w.sleep(10));
      return [await losers[1], await next(w, "A")];
    },
    events: [100, ["B", 1], ["A", 2], 10],
    result: [1, 2],
  };
  cases[`a needed loser continues beside another queue's job and a listener: ${name}`] = {
    async run(w) {
      const enqueue = create();
      collect(w, []);
      const loser = enqueue(() => approve(w, "B"));
      await Promise.race([loser, w.sleep(100)]);
      return [await Promise.race([enqueue(async () => "free"), create()(() => next(w, "A"))]), await loser];
    },
    events: [100, ["B", 1]],
    result: ["free", 1],
  };
  cases[`a cancellation that comes through a loser's promise does not end the compensation: ${name}`] = {
    async run(w) {
      const enqueue = create();
      const loser = enqueue(() => next(w, "A"));
      await Promise.race([loser, w.sleep(100)]);
      try {
        await enqueue(async () => {});
        await loser;
      } catch {
        return w.step("refund", () => "refunded");
      }
    },
    events: [100, CANCEL],
    result: "refunded",
  };
  cases[`a cancellation frees a loser's slot for the compensation: ${name}`] = {
    async run(w) {
      const enqueue = create();
      await Promise.race([enqueue(() => next(w, "A")), w.sleep(100)]);
      await Promise.race([enqueue(async () => {}), w.sleep(HOUR)]).catch(identity);
      return enqueue(() => w.step("refund", () => "refunded"));
    },
    events: [100, CANCEL],
    result: "refunded",
  };
  cases[`a loser does not keep a cancellation from the job that waits for its slot: ${name}`] = {
    async run(w) {
      const enqueue = create();
      const losers = [1, 2].map(() => enqueue(() => next(w, "A")));
      await Promise.race([next(w, "B"), ...losers, w.sleep(100)]);
      const error = await enqueue(() => w.step("charge", () => "charged")).catch(nameOf);
      await w.sleep(10);
      return error;
    },
    events: [100, CANCEL, 10],
    result: "Cancelled",
  };
}

cases["the function waits for all of a queue's losers, beside a listener and another loser"] = {
  async run(w) {
    const values = [];
    let notify;
    const idle = new Promise((resolve) => (notify = resolve));
    const job = async () => values.push(await next(w, "B")) === 2 && notify();
    collect(w, []);
    await Promise.race([next(w, "B"), job(), job(), w.sleep(100)]);
    await idle;
    return [...values, await next(w, "B")];
  },
  events: [100, ["B", 1], ["B", 2], ["B", 3]],
  result: [1, 2, 3],
};

cases["a loser passes a cancellation to the function once"] = {
  async run(w) {
    let outcomes;
    const finished = new Promise((resolve, reject) => (outcomes = { resolve, reject }));
    await Promise.race([next(w, "A").catch((error) => outcomes.reject(error)), w.sleep(10)]);
    const error = await finished.catch(nameOf);
    await w.sleep(10);
    return error;
  },
  events: [10, CANCEL, 10],
  result: "Cancelled",
};

cases["a needed loser continues although it also waits for operations that it has opened earlier"] = {
  async run(w) {
    const enqueue = createMutex();
    const loser = enqueue(async () => {
      const second = w.receive("B");
      await Promise.all([w.receive("A"), w.sleep(500)]);
      await second;
    });
    await Promise.race([loser, w.sleep(100)]);
    return Promise.race([enqueue(async () => "free"), w.sleep(HOUR)]);
  },
  events: [100, ["A", 1], 500, ["B", 2]],
  result: "free",
};

cases["a loser that would report its errors to the function takes no signal"] = {
  async run(w) {
    const enqueue = createMutex();
    let fail;
    const failure = new Promise((_, reject) => (fail = reject));
    await Promise.race([approve(w, "A").catch((error) => fail(error)), enqueue(() => next(w, "B")), w.sleep(100)]);
    return Promise.race([failure, enqueue(() => next(w, "A"))]);
  },
  events: [100, ["A", 1], ["B", 2]],
  result: 1,
};

/** What can happen to the error of a listener that would resolve the function's promise. */
const listenerEnds = {
  unhandled: () => {},
  caught: (listener) => listener.catch(identity),
  forwarded: (listener, reject) => listener.catch(reject),
};

for (const [name, attach] of Object.entries(listenerEnds)) {
  cases[`a function that awaits a listener's promise compensates: ${name}`] = {
    async run(w) {
      let outcomes;
      const approved = new Promise((resolve, reject) => (outcomes = { resolve, reject }));
      attach(collect(w, { push: outcomes.resolve }), outcomes.reject);
      await Promise.race([next(w, "B"), w.sleep(HOUR).then(identity), w.sleep(10)]);
      const error = await approved.catch(nameOf);
      await w.sleep(10);
      return [error, await w.step("refund", () => "refunded")];
    },
    events: [10, CANCEL, 10],
    result: ["Cancelled", "refunded"],
  };
}

cases["a listener that handles the cancellation continues the function without it"] = {
  async run(w) {
    let decide;
    const decision = new Promise((resolve) => (decide = resolve));
    collect(w, []).catch(() => decide("declined"));
    await Promise.race([next(w, "B"), w.sleep(10)]);
    return [await decision, await w.step("refund", () => "refunded")];
  },
  events: [10, CANCEL],
  result: ["declined", "refunded"],
};

cases["a job behind a background job gets the cancellation, also beside a listener"] = {
  run(w) {
    const enqueue = queues["awaiting worker"]();
    collect(w, []);
    enqueue(() => next(w, "B"));
    return enqueue(() => w.step("charge", () => "charged")).catch(nameOf);
  },
  events: [CANCEL],
  result: "Cancelled",
};

function createDeferred() {
  const deferred = {};
  deferred.promise = new Promise((resolve) => (deferred.resolve = resolve));
  return deferred;
}

/** Promises that nothing rejects when their operation is cancelled. */
const resolveOnly = {
  "a callback": (w) => new Promise((resolve) => void w.receive("B").then(resolve)),
  "two callbacks": (w) => new Promise((resolve) => [w.receive("B"), w.sleep(HOUR)].forEach((it) => it.then(resolve))),
  "an async function": (w) => new Promise((resolve) => void (async () => resolve(await next(w, "B")))()),
  "nested promises": (w) => new Promise((resolve) => void resolveOnly["a callback"](w).then(resolve)),
};

for (const [name, create] of Object.entries(resolveOnly)) {
  for (const hasListener of [false, true]) {
    cases[`a promise without \`reject\` raises the cancellation once: ${name}, listener: ${hasListener}`] = {
      async run(w) {
        if (hasListener) collect(w, []);
        const error = await create(w).catch(nameOf);
        await new Promise((resolve) => void w.sleep(10).then(resolve));
        return [error, await w.step("refund", () => "refunded")];
      },
      events: [CANCEL, 10],
      result: ["Cancelled", "refunded"],
    };
  }
}

cases["a listener's queued compensation runs"] = {
  async run(w) {
    const enqueue = queues["awaiting worker"]();
    const approval = createDeferred();
    let undone;
    collect(w, { push: approval.resolve }).finally(() => void (undone = enqueue(() => w.step("undo", () => "undone"))));
    return [await approval.promise.catch(nameOf), await undone];
  },
  events: [CANCEL],
  result: ["Cancelled", "undone"],
};

cases["a holder that releases its lock before its cleanup passes the cancellation on"] = {
  async run(w) {
    const lock = createDeferred();
    collect(w, []).finally(() => {
      lock.resolve();
      return w.step("undo", () => "undone");
    });
    await lock.promise;
    const error = await w.sleep(HOUR).catch(nameOf);
    await w.sleep(10);
    return error;
  },
  events: [CANCEL, 10],
  result: "Cancelled",
};

cases["a cancellation passes a loser and a sleeping job"] = {
  async run(w) {
    const enqueue = queues["release in finally"]();
    await Promise.race([enqueue(() => next(w, "B")), w.sleep(10)]);
    enqueue(() => w.sleep(HOUR).then(identity));
    return enqueue(() => w.step("charge", () => "charged")).catch(nameOf);
  },
  events: [10, CANCEL],
  result: "Cancelled",
};
