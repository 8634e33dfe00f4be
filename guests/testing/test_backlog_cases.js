// Cancellations of jobs that wait for a slot, in the format of test_attention_cases.js.

import { createMutex, queues } from "./test_attention_cases.js";

const CANCEL = ["sprag.CancelWorkflow", {}];
const HOUR = 3_600_000;

/** Each gets a queue of one, and a function that runs a step. The expected steps precede the function's refund. */
const programs = {
  "a join": {
    run: (w, enqueue, step) => Promise.all([enqueue(() => w.receive("A")), enqueue(() => step("charge"))]),
    steps: [],
  },
  "a long backlog whose holder has waited too": {
    run(w, enqueue, step) {
      const hold = () => w.receive("A").finally(() => step("undo"));
      const charge = () => Promise.all([step("charge"), step("ship")]);
      return Promise.all([() => step("reserve"), hold, charge, async () => {}, charge].map((task) => enqueue(task)));
    },
    steps: ["reserve", "undo"],
  },
  "a background holder whose error is logged": {
    run(w, enqueue, step) {
      enqueue(() => w.receive("A")).catch(String);
      enqueue(() => w.sleep(HOUR)).catch(String);
      return enqueue(() => step("charge"));
    },
    steps: [],
  },
  "a holder that queues its compensation": {
    run(w, enqueue, step) {
      enqueue(() => w.receive("A")).catch(() => enqueue(() => step("undo")));
      return enqueue(() => step("charge"));
    },
    steps: ["undo"],
  },
  "a deadline that is cancelled first": {
    run: (w, enqueue, step) => Promise.race([w.sleep(HOUR), programs["a join"].run(w, enqueue, step)]),
    steps: [],
  },
  "a job that would win the race once it has the slot": {
    run(w, enqueue) {
      const deadline = w.sleep(HOUR).then(String).then(String);
      enqueue(() => w.receive("A")).catch(String);
      return Promise.race([deadline, enqueue(async () => {})]);
    },
    steps: [],
  },
  "jobs that nothing awaits": {
    run(w, enqueue, step) {
      enqueue(() => w.receive("A")).catch(String);
      enqueue(() => step("charge")).catch(String);
      return w.sleep(HOUR);
    },
    steps: [],
  },
  "a waiting job with a compensation, and one that is not cancellable": {
    run(w, enqueue, step) {
      const charge = () => step("charge").catch(() => step("undo"));
      const audit = () => step("audit", { cancellable: false });
      return Promise.all([() => w.receive("A"), audit, charge].map((task) => enqueue(task)));
    },
    steps: ["audit", "undo"],
  },
};

/** @param {Record<string, Function>} kinds Queues that continue after a job's error. */
export function createBacklogCases(kinds) {
  const cases = {};
  for (const [kind, create] of Object.entries(kinds)) {
    for (const [name, { run, steps }] of Object.entries(programs)) {
      cases[`a cancelled backlog with ${name}: ${kind}`] = {
        async run(w) {
          const enqueue = create();
          const completed = [];
          const step = async (id, options) => completed.push(await w.step(id, () => id, options));
          await run(w, enqueue, step).catch(() => enqueue(() => step("refund")));
          await w.sleep(10);
          return completed;
        },
        events: [CANCEL, 10],
        result: [...steps, "refund"],
      };
    }
  }
  return cases;
}

const surviving = ["awaiting worker", "chain", "task outside the executor", "release in finally", "release in then"];

export const cases = createBacklogCases({
  ...Object.fromEntries(surviving.map((name) => [name, queues[name]])),
  mutex: createMutex,
  "chain that logs"() {
    const errors = [];
    let tail = Promise.resolve();
    return (task) => {
      const result = tail.then(task);
      tail = result.catch((error) => void errors.push(error));
      return result;
    };
  },
  "chain that catches first"() {
    let tail = Promise.resolve();
    return (task) => (tail = tail.catch(() => {}).then(task));
  },
  "chain with two callbacks"() {
    let tail = Promise.resolve();
    return (task) => (tail = tail.then(task, task));
  },
});

cases["a listener that handles the cancellation wakes a condition without it"] = {
  async run(w) {
    const waiters = [];
    w.receive("A").catch(() => waiters.forEach((wake) => wake()));
    await new Promise((resolve) => void waiters.push(resolve));
    return w.step("refund", () => "refunded");
  },
  events: [CANCEL],
  result: "refunded",
};

cases["a cleanup after an empty catch is not a queued job"] = {
  run(w) {
    const approval = w.receive("A").then((signal) => signal.json());
    return approval.catch(() => {}).then(() => w.step("release", () => "released"));
  },
  events: [CANCEL],
  result: "released",
};

for (const [name, attach] of Object.entries({
  "an empty catch": (work, cleanup) => work.catch(() => {}).then(cleanup),
  "two callbacks": (work, cleanup) => work.then(cleanup, cleanup),
})) {
  cases[`a chain from Promise.resolve() runs its cleanup with ${name}`] = {
    run(w) {
      const work = Promise.resolve().then(() => w.receive("A"));
      return attach(work, () => w.step("release", () => "released"));
    },
    events: [CANCEL],
    result: "released",
  };
}

cases["compensations run after the queue was cleared"] = {
  async run(w) {
    const waiting = [];
    let isBusy = false;
    async function work() {
      isBusy = true;
      while (waiting.length > 0) await waiting.shift()();
      isBusy = false;
    }
    const enqueue = (task) =>
      new Promise((resolve, reject) => {
        waiting.push(() => task().then((value) => resolve(value), reject));
        if (!isBusy) work();
      });
    await Promise.all([1, 2, 3, 4].map(() => enqueue(() => w.receive("A")))).catch(() => waiting.splice(0));
    return Promise.all([1, 2, 3].map((id) => enqueue(() => w.step(`refund ${id}`, () => id))));
  },
  events: [CANCEL],
  result: [1, 2, 3],
};

cases["a cleanup that waits for a task's end is not a queued job"] = {
  async run(w) {
    let notify;
    const ended = new Promise((resolve) => (notify = resolve));
    w.receive("A").finally(notify).catch(String);
    await ended;
    return w.step("release", () => "released");
  },
  events: [CANCEL],
  result: "released",
};
