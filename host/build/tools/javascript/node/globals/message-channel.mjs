// `MessageChannel`. Both ports are in the handler's one thread, and each message is delivered in a task of its own.

import { runScheduled } from "../errors.mjs";
import { defineHidden } from "./hidden.mjs";

class MessagePort extends EventTarget {
  /** @type {MessagePort | undefined} */
  #peer;
  /** @type {unknown[]} Messages that have not been delivered yet. */
  #queue = [];
  #isStarted = false;
  /** @type {((event: Event) => void) | null} */
  #onmessage = null;

  /** @param {MessagePort} [peer] */
  constructor(peer) {
    super();
    this.#peer = peer;
    if (peer) peer.#peer = this;
  }

  get onmessage() {
    return this.#onmessage;
  }

  set onmessage(listener) {
    this.#onmessage = listener;
    this.start();
  }

  /** @type {EventTarget["addEventListener"]} As on Node.js, a listener starts the port. */
  addEventListener(type, listener, options) {
    super.addEventListener(type, listener, options);
    if (type === "message") this.start();
  }

  /** @param {unknown} value */
  postMessage(value) {
    const data = structuredClone(value);
    if (!this.#peer) return;
    this.#peer.#queue.push(data);
    if (this.#peer.#isStarted) this.#peer.#scheduleDelivery();
  }

  start() {
    if (this.#isStarted) return;
    this.#isStarted = true;
    this.#queue.forEach(() => this.#scheduleDelivery());
  }

  close() {
    if (this.#peer) this.#peer.#peer = undefined;
    this.#peer = undefined;
    this.#queue.length = 0;
  }

  // No port keeps a run alive.
  ref() {}
  unref() {}

  #scheduleDelivery() {
    const deliver = () => {
      if (this.#queue.length === 0) return;
      const event = Object.assign(new Event("message"), { data: this.#queue.shift(), ports: [] });
      this.#onmessage?.(event);
      this.dispatchEvent(event);
      // The end of an earlier run or step may have cancelled a delivery, and the queue would then lag behind forever.
      if (this.#queue.length > 0) this.#scheduleDelivery();
    };
    // Not `setImmediate`, which counts as pending work: React leaves a message behind after each render.
    setTimeout(() => runScheduled(deliver, []), 0);
  }
}

class MessageChannel {
  port1 = new MessagePort();
  port2 = new MessagePort(this.port1);
}

defineHidden("MessageChannel", () => MessageChannel);
