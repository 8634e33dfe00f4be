// Handlers that leave promises behind. Node.js decides which of them have an unhandled rejection.
// This file has no alias or subclass of `Promise`, so its bundle keeps the native class.

const sleep = (delay) => new Promise((resolve) => setTimeout(resolve, delay));
const reject = async (jobs = 0) => {
  for (let job = 0; job < jobs; job++) await null;
  throw new Error("lost");
};

export const rejecting = {
  direct: () => void Promise.reject(new Error("lost")),
  afterManyJobs: () => void reject(50),
  afterAsyncHandler: async () => void reject(50),
  inCallback: async () => void Promise.resolve().then(() => reject()),
  inTimer: async () => void setTimeout(reject, 0),
  beforeSleep: () => (reject(), sleep(1)),
  pipe() {
    new Blob(["a"]).stream().pipeTo(new WritableStream({ write: () => reject() }));
    return sleep(1);
  },
  ofEngine: () => void new Response("{").json(),
  evaluated: () => void new Function("return (async () => { throw new Error('lost'); })()")(),
};

export const clean = {
  async handledLater() {
    const promise = reject();
    await null;
    await promise.catch(() => {});
  },
  raceLoser: () => Promise.race([Promise.resolve(), reject(5)]),
  floatingSleep: () => void sleep(2),
  floatingJobs: () => void reject(50).catch(() => {}),
  async nativePromises() {
    const promise = new Promise((resolve) => resolve());
    const isNative = promise.constructor === globalThis.Promise && Promise.resolve(promise) === promise;
    if (!isNative || "new Promise(".length !== 12) throw new Error("the build changed a promise or a string");
  },
  async failedStreams() {
    const failing = () => new ReadableStream({ pull: (controller) => controller.error(new Error("handled")) });
    const transform = new TransformStream({ transform: () => reject() });
    const writer = new WritableStream({ write: () => reject() }).getWriter();
    const released = new Blob(["a"]).stream().getReader();
    released.releaseLock();
    await Promise.allSettled([
      new Response(failing()).text(),
      ...failing()
        .tee()
        .map((branch) => branch.getReader().read()),
      new Blob(["a"]).stream().pipeThrough(transform).getReader().read(),
      new Blob(["a"]).stream().pipeThrough(new TransformStream()).cancel(new Error("handled")),
      writer.write("a"),
      new Blob(["a"]).stream().pipeTo(new WritableStream({ write: () => reject() })),
      ReadableStream.from("abc").pipeTo(new WritableStream({ write: () => reject(3) }, { highWaterMark: 5 })),
    ]);
    await sleep(1);
  },
};

export const pending = {
  never: async () => void new Promise(() => {}),
};
