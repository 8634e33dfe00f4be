// The messages, timers and state writes that a rollback drops: all those since the transaction's or savepoint's start.
//
// The engine has no asynchronous context, so tasks are told apart by what has resumed them. A transaction begins when
// no other task is ready. Code that an older timer, request or promise resumes belongs to another task.

import { eventLoop } from "./event-loop.js";
import { marks } from "./host.js";

let lastOrigin = 0;

export class EffectScope {
  hasForeignEffects = false;
  #mark = marks.add();
  #origin = ++lastOrigin;

  constructor() {
    eventLoop().getTurn().origin = this.#origin;
  }

  noteEffect() {
    if (eventLoop().getTurn().origin < this.#origin) this.hasForeignEffects = true;
  }

  rollBack() {
    marks.rollBack(this.#mark);
  }

  release() {
    marks.release(this.#mark);
  }
}
