// Reads the state of the engine's event loop, for which it has no JavaScript API, from its linear memory.
//
// The addresses belong to the engine of the componentize-js version in package-lock.json, and every build checks them.
// After an upgrade, run `jco print` on lib/starlingmonkey_embedding.wasm, and read them from the functions named below.
// The runtime's javascript_stack.rs has further addresses of this engine.

export const LAYOUT = {
  /** A text and its address. Almost any other build of the engine has it elsewhere. */
  landmark: { text: "Adding an unhandled rejected promise", address: 1245684 },
  /** `Runtime.first_call`, a byte, in the export `call`. */
  isFirstCall: 2384793,
  /** `Runtime.cx`, in the export `check_init`. */
  context: 2384796,
  /** The end of `Runtime.free_list`, which has the blocks that `post_call` frees. */
  freeListEnd: 2384844,
  /** The object that `GetMemBuffer` returns, and `LAST_SBRK`, the size of the memory for which it has created that. */
  memoryBuffer: 2384868,
  memoryBufferSize: 2384852,
  /** The offset of the slot that has an ArrayBuffer's length. */
  bufferLengthOffset: 24,
  /** `unhandledRejectedPromises`, in `rejection_tracker`, which prints the landmark. */
  rejectedPromises: 2391292,
  /** The start and end of `TaskQueue::tasks`, and `interest_cnt`, in `EventLoop::run_event_loop`. */
  tasksStart: 2391344,
  tasksEnd: 2391348,
  activeCalls: 2391356,
  /** The offsets of `microTaskQueues` in the context, and of its first length, in `InternalJobQueue::runJobs`. */
  jobQueueOffset: 1372,
  jobCountOffset: 8,
  /** The offset of the byte whose lowest bit is the option `asyncStack`, in the callers of `PromiseDebugInfo::create`. */
  asyncStackOffset: 113,
  /** The offset of the runtime in the context, and of its byte `internalDispatchQueueClosed_`, in `internalDrain`. */
  runtimeOffset: 108,
  dispatchClosedOffset: 236,
  /** The offset of `mallocThresholdBase_` in the runtime. It is the only word there with the value 38 MiB. */
  mallocThresholdOffset: 3336,
  /** Near it are `gcZoneAllocThresholdBase_`, which is 27 MiB, and `highFrequencySmallHeapGrowth_`, the double 3. */
  objectThresholdOffset: 3276,
  heapGrowthOffset: 3320,
  /** `gcMaxBytes_`, which is 32 MiB. */
  maxHeapOffset: 3264,
  /** `gcMaxNurseryBytes_`, which is 64 MiB. */
  maxNurseryOffset: 3272,
  /** The nursery's `position_`, which is the only word there that each new object advances. `currentEnd_` follows. */
  nurseryPositionOffset: 5464,
};

/**
 * @typedef {object} EngineState
 * @property {ArrayBuffer} memory Covers all addresses, including those that the memory does not have yet.
 * @property {(address: number) => number} keepBlock Stops the engine from freeing the block that the bindings have just
 *   allocated, which it would do at the end of the host's call. Returns the address.
 * @property {Set<Promise<unknown>>} rejectedPromises The engine's own set of rejected promises without a handler.
 * @property {() => boolean} hasJobs Whether a promise job is queued.
 * @property {() => boolean} hasTimers Whether the event loop has a timer, or another task of a web API.
 * @property {() => boolean} isIdle Whether there is no promise job, timer or unhandled rejection.
 * @property {() => number} countTimers
 * @property {(member: Function) => void} markBundle Shows the host which script is the bundle.
 * @property {(entry: Function | undefined) => void} markEntry Shows the host the function that handles the message.
 * @property {() => boolean} isCalled Whether the host is still waiting for an export's result.
 * @property {() => void} forgetFirstCall Makes the next call seed `Math.random` and set the time origin again.
 * @property {() => void} disableAsyncStacks Stops capturing a stack whenever a promise is created or settled.
 * @property {(bytes: number) => void} reserveNursery Runs a minor garbage collection unless this much is free.
 * @property {(bytes: number) => void} setCollectionThreshold The engine collects garbage when its objects, or its
 *   strings and buffers, have grown to 1.5 times this size, or that of the live ones if it is larger.
 */

/**
 * Runs inside the engine, from its source text, so it can use nothing else in this module.
 * @type {(global: typeof globalThis, memory: { buffer: ArrayBuffer }, layout: typeof LAYOUT) => EngineState}
 */
export function openEngineState(global, memory, layout) {
  /** @type {(isValid: boolean, name: string) => void} */
  function check(isValid, name) {
    if (!isValid) throw new Error(`engine-state.mjs does not match this engine (${name}); update its addresses`);
  }

  const { text, address } = layout.landmark;
  check(String.fromCharCode(...new Uint8Array(memory.buffer, address, text.length)) === text, "landmark");

  // The engine never detaches a buffer of its memory. With the largest length, one buffer survives all growth.
  const bufferSlot = layout.memoryBuffer / 4;
  const wholeMemory = memory.buffer;
  const initialWords = new Uint32Array(wholeMemory, 0, wholeMemory.byteLength >>> 2);
  const lengthSlot = (initialWords[bufferSlot] + layout.bufferLengthOffset) / 4;
  check(initialWords[lengthSlot] === wholeMemory.byteLength, "bufferLengthOffset");
  check(initialWords[layout.memoryBufferSize / 4] === wholeMemory.byteLength, "memoryBufferSize");
  initialWords[lengthSlot] = 2 ** 31 - 8;
  initialWords[layout.memoryBufferSize / 4] = 0;
  const bytes = new Uint8Array(wholeMemory);
  const words = new Uint32Array(wholeMemory);

  // Only the engine can turn an address into an object, so the set briefly takes the place of its cached buffer.
  const setSlot = layout.rejectedPromises / 4;
  check(memory.buffer.byteLength > 0, "memoryBuffer");
  const bufferAddress = words[bufferSlot];
  words[bufferSlot] = words[setSlot];
  const rejectedPromises = /** @type {any} */ (memory.buffer);
  words[bufferSlot] = bufferAddress;
  check(rejectedPromises instanceof global.Set, "rejectedPromises");

  // The host finds these two by the set's address and their order.
  rejectedPromises.bundle = undefined;
  rejectedPromises.entry = undefined;

  const context = words[layout.context / 4];
  const runtime = words[(context + layout.runtimeOffset) / 4];
  const jobCount = (words[(context + layout.jobQueueOffset) / 4] + layout.jobCountOffset) / 4;
  const tasksStart = layout.tasksStart / 4;
  const tasksEnd = layout.tasksEnd / 4;
  const activeCalls = layout.activeCalls / 4;

  const probe = Promise.reject();
  check(rejectedPromises.has(probe) && words[jobCount] === 0, "a rejection");
  probe.catch(() => {});
  check(!rejectedPromises.has(probe) && words[jobCount] === 1, "a promise job");
  check((bytes[context + layout.asyncStackOffset] & 1) === 1, "asyncStackOffset");

  // Before each job the engine asks the host for the time, to dispatch the results of threads that it does not have.
  const dispatchClosed = runtime + layout.dispatchClosedOffset;
  check(bytes[dispatchClosed] === 0, "dispatchClosedOffset");
  bytes[dispatchClosed] = 1;

  const mallocThreshold = (runtime + layout.mallocThresholdOffset) / 4;
  check(words[mallocThreshold] === 38 << 20, "mallocThresholdOffset");
  const objectThreshold = (runtime + layout.objectThresholdOffset) / 4;
  check(words[objectThreshold] === 27 << 20, "objectThresholdOffset");
  const heapGrowth = new Float64Array(bytes.buffer, runtime + layout.heapGrowthOffset, 1);
  check(heapGrowth[0] === 3, "heapGrowthOffset");
  const maxHeap = (runtime + layout.maxHeapOffset) / 4;
  check(words[maxHeap] === 32 << 20, "maxHeapOffset");
  const maxNursery = (runtime + layout.maxNurseryOffset) / 4;
  check(words[maxNursery] === 64 << 20, "maxNurseryOffset");
  const nurseryPosition = (runtime + layout.nurseryPositionOffset) / 4;
  const allocateObject = () => ({});
  const positionBefore = words[nurseryPosition];
  allocateObject();
  check(words[nurseryPosition] !== positionBefore, "nurseryPositionOffset");

  const freeListEnd = layout.freeListEnd / 4;

  return {
    memory: wholeMemory,
    keepBlock(block) {
      const end = (words[freeListEnd] -= 4);
      if (words[end >> 2] !== block) check(false, "freeListEnd");
      return block;
    },
    rejectedPromises,
    hasJobs: () => words[jobCount] !== 0,
    hasTimers: () => words[tasksStart] !== words[tasksEnd],
    isIdle: () => words[jobCount] === 0 && words[tasksStart] === words[tasksEnd] && rejectedPromises.size === 0,
    countTimers: () => (words[tasksEnd] - words[tasksStart]) / 4,
    markBundle(member) {
      rejectedPromises.bundle = member;
    },
    markEntry(entry) {
      rejectedPromises.entry = entry;
    },
    isCalled: () => words[activeCalls] !== 0,
    forgetFirstCall() {
      bytes[layout.isFirstCall] = 1;
    },
    disableAsyncStacks() {
      bytes[context + layout.asyncStackOffset] &= ~1;
    },
    reserveNursery(size) {
      if (words[nurseryPosition + 1] - words[nurseryPosition] >= size) return;
      words[nurseryPosition] = words[nurseryPosition + 1];
      allocateObject();
    },
    setCollectionThreshold(size) {
      words[mallocThreshold] = size;
      words[objectThreshold] = size;
      heapGrowth[0] = 1.5;
      // The nursery grows while its objects survive, as those of a large value do, and counts towards no threshold.
      words[maxNursery] = 1 << 20;
      // This cap forces a collection, but would also apply with a higher `limits.memory`.
      words[maxHeap] = 2 ** 32 - 1;
    },
  };
}
