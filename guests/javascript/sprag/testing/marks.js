// The fakes of `outgoing.mark`, `roll-back` and `release`.

import { Run } from "./run.js";

/** @type {(effects: import("./run.js").Effects) => import("./run.js").Effects} */
function copy({ published, timers, writes, expiries, outputBytes }) {
  return {
    published: [...published],
    timers: [...timers],
    writes: new Map(writes),
    expiries: new Map(expiries),
    outputBytes,
  };
}

let lastMark = 0;

export function mark() {
  const run = Run.current();
  run.marks.set(++lastMark, copy(run));
  return lastMark;
}

/** @param {number} id */
export function rollBack(id) {
  const run = Run.current();
  const saved = run.marks.get(id);
  if (!saved) return;
  Object.assign(run, copy(saved));
  for (const later of run.marks.keys()) if (later > id) run.marks.set(later, saved);
}

/** @param {number} id */
export function release(id) {
  Run.current().marks.delete(id);
}
