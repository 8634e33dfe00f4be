// In the engine, `AbortSignal.abort` requires a reason, `any` loses it, and `throwIfAborted` throws later, elsewhere.

AbortSignal.abort = (reason) => {
  const controller = new AbortController();
  controller.abort(reason);
  return controller.signal;
};

AbortSignal.any = (signals) => {
  const controller = new AbortController();
  for (const signal of signals) {
    const abort = () => void (controller.signal.aborted || controller.abort(signal.reason));
    if (signal.aborted) abort();
    else signal.addEventListener("abort", abort);
  }
  return controller.signal;
};

AbortSignal.prototype.throwIfAborted = function () {
  if (this.aborted) throw this.reason;
};
