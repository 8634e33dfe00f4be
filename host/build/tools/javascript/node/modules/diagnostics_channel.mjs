// Packages create channels while they load. Plain channels work; a tracing channel cannot be subscribed to.

import { unsupported } from "../unsupported.mjs";

class Channel {
  /** @type {Function[]} */
  #subscribers = [];

  /** @param {string | symbol} name */
  constructor(name) {
    this.name = name;
  }

  get hasSubscribers() {
    return this.#subscribers.length > 0;
  }

  /** @param {Function} subscriber */
  subscribe(subscriber) {
    if (String(this.name).startsWith("tracing:")) subscribeToTracing();
    this.#subscribers = [...this.#subscribers, subscriber];
  }

  /** @param {Function} subscriber */
  unsubscribe(subscriber) {
    const index = this.#subscribers.indexOf(subscriber);
    this.#subscribers = this.#subscribers.filter((_, other) => other !== index);
    return index >= 0;
  }

  /** @param {unknown} message */
  publish(message) {
    for (const subscriber of this.#subscribers) subscriber(message, this.name);
  }
}

const subscribeToTracing = unsupported("node:diagnostics_channel.TracingChannel.subscribe");
const channels = new Map();

/** @type {(name: string) => Channel} */
const channel = (name) => channels.get(name) ?? channels.set(name, new Channel(name)).get(name);

/** @type {(traced: Function, context: unknown, receiver: unknown, ...values: unknown[]) => unknown} */
const trace = (traced, _context, receiver, ...values) => traced.apply(receiver, values);

export default {
  Channel,
  channel,
  hasSubscribers: (/** @type {string} */ name) => channel(name).hasSubscribers,
  subscribe: (/** @type {string} */ name, /** @type {Function} */ listener) => channel(name).subscribe(listener),
  unsubscribe: (/** @type {string} */ name, /** @type {Function} */ listener) => channel(name).unsubscribe(listener),
  tracingChannel: (/** @type {string} */ name) => ({
    ...Object.fromEntries(
      ["start", "end", "asyncStart", "asyncEnd", "error"].map((event) => [event, channel(`tracing:${name}:${event}`)]),
    ),
    hasSubscribers: false,
    subscribe: subscribeToTracing,
    traceSync: trace,
    tracePromise: trace,
    /** @type {(traced: Function, position: number, ...rest: [unknown, unknown, ...unknown[]]) => unknown} */
    traceCallback: (traced, _position, ...rest) => trace(traced, ...rest),
  }),
};
