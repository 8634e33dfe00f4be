// Workflows that depend on JavaScript's promises. The test host and a component run the same cases.
//
// An event is a message's type and JSON, or milliseconds that pass. `kind` and `text` describe a failed workflow.

const CANCEL = ["sprag.CancelWorkflow", {}];
const SHIELDED = { cancellable: false };

const kindOf = (promise) => promise.catch((error) => error.kind ?? error.name);

const completes = (result, events, run) => ({ result, events, run });
const fails = (kind, events, run, text) => ({ phase: "failed", kind, text, events, run });

/** Without the SDK's exports, the cases can be listed but not run. */
export function createCases({ failed, parseJson, stringifyJson, state, Cancelled, TimedOut } = {}) {
  const fail = (w, options) => w.step("fail", () => failed("no"), options);
  const failLater = (w) => w.sleep(20).then(() => fail(w));
  return {
    "a forgotten await": fails(
      "workflow-invalid",
      [],
      (w) => void [w.step("mail", () => 1), w.call("q", { type: "Ship" }), w.step("audit", () => 1, SHIELDED)],
      "the workflow has returned before `step mail`, `call Ship at q` could begin",
    ),
    "a forgotten join in a scope": fails(
      "workflow-invalid",
      [],
      (w) => w.scope((w) => [1, 2].map((item) => w.step("pay", () => item))).then(() => "paid"),
      "a scope has returned before `step pay` could begin",
    ),
    "a step that has lost a wait at once": completes(1, [], (w) => w.wait([w.step("slow", () => 2), 1])),
    "a deadline that applies to nothing": fails(
      "workflow-invalid",
      [10],
      (w) => w.scope(() => w.receive("A"), { timeout: 10 }),
      "the timeout of a scope has had no effect",
    ),
    "a shield that applies to nothing": fails(
      "workflow-invalid",
      [CANCEL],
      (w) => w.receive("A").finally(() => w.scope(() => w.step("refund", () => 1), SHIELDED)),
      "the shield of a scope has had no effect",
    ),
    "a shield that has had nothing to do": completes(1, [10], async (w) => {
      const approval = w.receive("A", { timeout: 10 });
      await w.scope(async (w) => (await approval) && w.step("refund", () => 2), SHIELDED);
      return 1;
    }),
    "the w of a scope that has ended": fails(
      "workflow-invalid",
      [],
      async (w) => {
        const { kept } = await w.scope(async (w) => ({ kept: w, charge: await w.step("charge", () => 1) }));
        await kept.step("ship", () => 2);
      },
      "nobody has cancelled the workflow",
    ),
    "an undo that sees the variables of its step": completes([1, "booked"], [], async (w) => {
      let round = 1;
      const undo = (key, result) => state.setJson("undone", [round, result]);
      const work = async (w) => {
        await w.step("book", () => "booked", { undo });
        round = 2;
        await fail(w);
      };
      await kindOf(w.scope(work));
      return w.step("read", () => state.getJson("undone"));
    }),
    "a failure that is handled later": completes("no", [10], async (w) => {
      const [operation, branch] = [fail(w), (async () => await fail(w))()];
      await w.sleep(10);
      await kindOf(operation);
      return kindOf(branch);
    }),
    "an unhandled failure of an operation": fails("no", [10], async (w) => {
      fail(w);
      await w.sleep(10);
    }),
    "an unhandled failure of a branch, with a receive open": fails("no", [30], async (w) => {
      w.receive("A");
      failLater(w);
      await w.sleep(30);
    }),
    "an unhandled failure in a cancelled workflow": fails("no", [CANCEL], async (w) => {
      fail(w);
      await w.receive("A");
    }),
    "a failure after which nothing can continue": fails("no", [], (w) => new Promise((done) => fail(w).then(done))),
    "the other failures of a join": completes("no", [30], async (w) => {
      const kind = await kindOf(Promise.all([fail(w), failLater(w)]));
      await w.sleep(30);
      return kind;
    }),
    "a cancelled branch without a handler": completes(1, [], async (w) => {
      w.receive("A").then(() => w.step("unused", () => null));
      return w.step("one", () => 1);
    }),
    "a late failure that its scope reports": completes("no", [], (w) => kindOf(w.scope((w) => void fail(w, SHIELDED)))),
    "a late failure of a scope that is not awaited": fails("no", [10, 20], async (w) => {
      const compensate = (w) => w.receive("B").catch(() => fail(w, SHIELDED));
      w.scope((w) => Promise.all([w.receive("A"), compensate(w)]), { timeout: 10 });
      await w.sleep(30);
    }),
    "a shielded failure in a scope that has ended": fails("no", [10], async (w) => {
      const [ended] = await w.scope((w) => [w]);
      fail(ended, SHIELDED);
      await w.sleep(10);
    }),
    "a nested scope that waits for a plain promise": completes(1, [], (w) =>
      w.scope((w) => {
        w.scope(() => new Promise(() => {}));
        return 1;
      }),
    ),
    "a nested scope that continues after its owner": completes("Cancelled", [], async (w) => {
      let open, nested;
      const gate = new Promise((resolve) => (open = resolve));
      await w.scope((w) => void (nested = w.scope((w) => gate.then(() => w.sleep(10)))));
      open();
      return kindOf(nested);
    }),
    "a body that throws at once": completes("SyntaxError", [], (w) => kindOf(w.scope(() => JSON.parse("{")))),
    "a timeout is no cancellation": completes([true, false, "timed-out"], [10], (w) =>
      w
        .scope((w) => w.receive("A"), { timeout: 10 })
        .catch((error) => [error instanceof TimedOut, error instanceof Cancelled, error.kind]),
    ),
    "an async generator gets signals and the cancellation": completes(
      [[1, 2], "Cancelled"],
      [["A", 1], ["A", 2], CANCEL],
      async (w) => {
        async function* signals() {
          for (;;) yield (await w.receive("A")).json();
        }
        const items = [];
        try {
          for await (const item of signals()) items.push(item);
        } catch (error) {
          return [items, error.name];
        }
      },
    ),
    "a cancelled queue skips its waiting job, and runs the compensation": completes(["refund"], [CANCEL], async (w) => {
      let tail = Promise.resolve();
      const enqueue = (task) => (tail = tail.then(task, task));
      const completed = [];
      const step = async (name, options) => completed.push(await w.step(name, () => name, options));
      const jobs = [enqueue(() => w.receive("A")), enqueue(() => step("charge"))];
      await Promise.all(jobs).catch(() => enqueue(() => step("refund", SHIELDED)));
      return completed;
    }),
    "an uncaught timeout": fails("timed-out", [10], (w) => w.scope((w) => w.receive("A"), { timeout: 10 })),

    "a wait gives the first value, and cancels nothing": completes(
      [2, 1],
      [
        ["B", 2],
        ["A", 1],
      ],
      async (w) => {
        const [a, b] = ["A", "B"].map((type) => w.receive(type).then((signal) => signal.json()));
        return [await w.wait([a, b], { timeout: 1000 }), await a];
      },
    ),
    "a wait tells a result of nothing from its timeout": completes(
      [true, "timeout", "nothing"],
      [10, 10],
      async (w) => [
        await w.wait([w.step("ship", () => {})], { timeout: 1000 }),
        (await w.wait([w.sleep(1000)], { timeout: 10 })) ?? "timeout",
        (await w.wait([w.sleep(10)])) ?? "nothing",
      ],
    ),
    "a wait gives the first error": completes("no", [], (w) => kindOf(w.wait(new Set([w.receive("A"), fail(w)])))),
    "a wait handles a later failure": completes(1, [10, 10, 30], async (w) => {
      await w.wait([failLater(w)], { timeout: 10 });
      await w.sleep(30);
      return 1;
    }),
    "a failure that is caught before a wait": completes(1, [10, 10, 30], async (w) => {
      const branch = failLater(w);
      branch.catch(() => {});
      await w.wait([branch], { timeout: 10 });
      await w.sleep(30);
      return 1;
    }),
    "an unhandled failure of a wait": fails("no", [10], async (w) => {
      (async () => await w.wait([fail(w, SHIELDED)], { timeout: 1000 }))();
      await w.sleep(10);
    }),
    "a wait's shielded loser after the body's end": completes("no", [], (w) =>
      kindOf(w.scope((w) => w.wait([1, fail(w, SHIELDED)]))),
    ),
    "a failure that is caught after a wait": completes("no", [10, 10, 30], async (w) => {
      const branch = failLater(w);
      await w.wait([branch], { timeout: 10 });
      await w.sleep(30);
      try {
        await branch;
      } catch (error) {
        return error.kind;
      }
    }),
    "a failure that a second wait raises": completes("no", [10, 10], async (w) => {
      const branch = failLater(w);
      await w.wait([branch], { timeout: 10 });
      return kindOf(w.wait([branch]));
    }),

    ...Object.fromEntries(
      ["race", "any"].map((name) => [
        `a caught Promise.${name}`,
        fails(
          "exception",
          [],
          async (w) => {
            try {
              await Promise[name]([w.receive("A"), w.sleep(10)]);
            } catch {
              return "hidden";
            }
          },
          "w.wait(promises, { timeout })",
        ),
      ]),
    ),
    "races in a step": completes(1, [], (w) => w.step("race", () => Promise.race([Promise.any([1])]))),

    "a step that awaits an open operation": completes("nested-operation", [], (w) => {
      const signal = w.receive("A");
      return kindOf(w.step("nested", async () => await kindOf(signal)));
    }),
    "a step that awaits an open operation directly": completes("nested-operation", [], (w) => {
      const signal = w.receive("A");
      return kindOf(w.step("nested", async () => await signal));
    }),
    "a step that returns an open operation": completes("nested-operation", [], (w) => {
      const signal = w.receive("A");
      return kindOf(w.step("nested", () => signal));
    }),
    "a step that awaits a finished operation": completes(2, [], async (w) => {
      const first = w.step("first", () => 1);
      await first;
      return w.step("second", async () => (await first) + 1);
    }),
    "a step that lets a scope's body end": completes(1, [], async (w) => {
      let open;
      w.scope(() => new Promise((resolve) => (open = resolve)));
      return w.step("open", () => open() ?? 1);
    }),
    "a step beside an unhandled failure": completes([1, "no"], [10], async (w) => {
      const failure = fail(w);
      await w.sleep(10);
      return [await w.step("async", async () => await 1), await kindOf(failure)];
    }),
    "an unhandled rejection in a step": completes("no", [], (w) =>
      kindOf(w.step("reject", () => void Promise.reject(failed("no")))),
    ),
    "a step's changes to memory": completes([1, 1, 0], [], async (w) => {
      const list = [];
      return [await w.step("first", () => list.push(1)), await w.step("second", () => list.push(2)), list.length];
    }),
    "each step has its own random numbers": completes(5, [], async (w) => {
      const draw = () => w.step("draw", Math.random);
      return new Set([await draw(), await draw(), ...(await Promise.all([draw(), draw()])), Math.random()]).size;
    }),
    "a step has the workflow's session": completes(7, [], async (w) => {
      await w.step("write", () => state.session.setJson("key", 7));
      return w.step("read", () => state.session.getJson("key"));
    }),
    "a large number keeps its form across tasks": completes("9007199254740995", [10], async (w) => {
      const number = parseJson("9007199254740995");
      await w.sleep(10);
      return stringifyJson(number);
    }),
    "a step's result keeps its numbers and its text": completes([true, true, true, true], [], async (w) => {
      const values = [parseJson("[9007199254740993, -0, 1e400]"), { id: "9007199254740993" }, "é".repeat(5000), null];
      const results = await Promise.all(values.map((value) => w.step("echo", () => value)));
      return results.map((result, index) => stringifyJson(result) === stringifyJson(values[index]));
    }),
    "a function that passes many jobs and a timer between its steps": completes(2, [], async (w) => {
      const first = await w.step("first", () => 1);
      for (let job = 0; job < 50; job++) await null;
      await new Promise((resolve) => setTimeout(resolve, 0));
      return w.step("second", () => first + 1);
    }),
    "async functions and operations are native": completes([true, true], [], (w) => [
      `${async () => await null}`.startsWith("async"),
      Promise.resolve(w.sleep(10)).then === Promise.prototype.then &&
        `${Promise.prototype.then}`.includes("native code"),
    ]),
  };
}
