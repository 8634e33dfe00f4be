// The pipe to `sprag test --pipe`, which runs the workflows of all test hosts in this process.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

/** @import { Socket } from "node:net" */
/** @import { Variant } from "./values.js" */

const PROTOCOL = 1;
const REMEDY = "Install the sprag that wrote this SDK on the PATH, or set the variable SPRAG to its path";

class Pipe {
  #command = process.env.SPRAG || "sprag";
  // Detached, so that it survives an interrupt, and deletes its files when its input ends.
  #child = spawn(this.#command, ["test", "--pipe"], { detached: true, windowsHide: true });
  #lines = createInterface({ input: this.#child.stdout })[Symbol.asyncIterator]();
  /** @type {Promise<string>} Why the process has ended. */
  #ended;

  constructor() {
    let output = "";
    this.#child.stderr.on("data", (chunk) => (output += chunk));
    this.#child.stdin.on("error", (error) => (output += `\n${error.message}`));
    this.#ended = new Promise((resolve) => {
      this.#child.on("error", (error) => resolve(error.message));
      this.#child.on("close", (code, signal) => resolve(output.trim() || `it ended with ${signal ?? code}`));
    });
  }

  async checkGreeting() {
    const { protocol, version } = await this.#read();
    if (protocol === PROTOCOL) return;
    throw new Error(`sprag ${version} does not match this SDK's test host. ${REMEDY}, or run sprag build --update-sdk`);
  }

  /**
   * Sends a request, and replies to the server's questions until it reports.
   * @type {(request: object, reply: (question: Variant) => Promise<object>) => Promise<Variant>}
   */
  async exchange(request, reply) {
    this.#write(request);
    for (;;) {
      const output = await this.#read();
      if (output.tag === "report" || output.tag === "error") return output;
      // The test runner reports a step that never settles only if nothing else keeps Node.js running.
      this.setBusy(false);
      const answer = await reply(output);
      this.setBusy(true);
      this.#write(answer);
    }
  }

  /** @param {boolean} isBusy An idle pipe does not keep Node.js running. */
  setBusy(isBusy) {
    const { stdin, stdout, stderr } = this.#child;
    for (const handle of [this.#child, .../** @type {Socket[]} */ ([stdin, stdout, stderr])]) {
      if (isBusy) handle.ref();
      else handle.unref();
    }
  }

  close() {
    this.#child.stdin.end();
  }

  /** @param {object} value */
  #write(value) {
    this.#child.stdin.write(`${JSON.stringify(value, encode)}\n`);
  }

  /** @returns {Promise<any>} */
  async #read() {
    const { done, value } = await this.#lines.next();
    if (!done) return JSON.parse(value, decode);
    const cause = await this.#ended;
    throw new Error(`workflow tests need \`${this.#command} test --pipe\`, which has failed: ${cause}\n${REMEDY}`);
  }
}

/** @type {(this: any, key: string, value: unknown) => unknown} */
function encode(key, value) {
  // `value` has passed through a Buffer's `toJSON`.
  if (this[key] instanceof Uint8Array) return [...this[key]];
  // The server refuses a lone surrogate, which a component's bindings replace too.
  if (typeof value === "string") return value.replace(/\p{Surrogate}/gu, "\uFFFD");
  return typeof value === "bigint" ? Number(value) : value;
}

/** @type {(key: string, value: any) => unknown} */
const decode = (key, value) => (key === "body" ? Uint8Array.from(value) : (value ?? undefined));

/** @type {Pipe | undefined} */
let pipe;
/** @type {Promise<unknown>} */
let previous = Promise.resolve();

/**
 * Sends a request once the earlier ones have ended, and returns its report.
 * @type {(request: object, reply: (question: Variant) => Promise<object>) => Promise<any>}
 */
export async function send(request, reply) {
  const ended = previous.then(() => exchange(request, reply));
  previous = Promise.allSettled([ended]);
  const { tag, val } = await ended;
  if (tag === "error") throw new Error(val);
  return val;
}

/** @type {Pipe["exchange"]} */
async function exchange(request, reply) {
  const isNew = !pipe;
  const current = (pipe ??= new Pipe());
  current.setBusy(true);
  try {
    if (isNew) await current.checkGreeting();
    return await current.exchange(request, reply);
  } catch (error) {
    current.close();
    pipe = undefined;
    throw error;
  } finally {
    current.setBusy(false);
  }
}
