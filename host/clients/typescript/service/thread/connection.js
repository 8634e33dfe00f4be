// One WebSocket connection to a host.

import { WebSocket } from "ws";
import { TunnelAgent } from "../../node-transport.js";
import { now } from "../handover.js";
import { messageOf } from "../results.js";

/** @import { IncomingMessage } from "node:http" */
/** @import { Target } from "../handover.js" */
/**
 * @typedef {object} Listener
 * @property {() => void} opened
 * @property {(frame: any, json: string) => void} received
 * @property {(problem: string) => void} closed The connection calls it once, and calls nothing after it.
 */

const SILENCE_LIMIT = 5000;
const SILENCE = `no answer from the host for ${SILENCE_LIMIT / 1000} s`;
const MAX_PROBLEM_LENGTH = 16_384;
const NORMAL_CLOSURE = 1000;
const NO_CLOSE_FRAME = 1006;

/** @param {string} json */
function parseOrUndefined(json) {
  try {
    return JSON.parse(json);
  } catch {
    return undefined;
  }
}

/** Quotes a problem response of the host, but not the page of a proxy. @param {IncomingMessage} response */
async function describeRefusal(response) {
  let body = "";
  for await (const chunk of response.setEncoding("utf8")) {
    body += chunk;
    if (body.length > MAX_PROBLEM_LENGTH) break;
  }
  const detail = parseOrUndefined(body)?.detail;
  return `refused with status ${response.statusCode}${typeof detail === "string" ? `: ${detail}` : ""}`;
}

export class Connection {
  #socket;
  #listener;
  #tunnel = new AbortController();
  #silenceTimer = setTimeout(() => this.drop(SILENCE), SILENCE_LIMIT);
  #lastAnswer = now();
  #isClosed = false;
  #hasChunkEndedFrame = false;

  /** @param {Target} target @param {Listener} listener */
  constructor({ url, token, proxy }, listener) {
    const options = {
      headers: token === undefined ? undefined : { authorization: `Bearer ${token}` },
      agent: proxy && new TunnelAgent(proxy),
      tunnelSignal: this.#tunnel.signal,
      perMessageDeflate: false,
      // The host's configuration limits a message's size.
      maxPayload: 0,
    };
    this.#listener = listener;
    this.#socket = new WebSocket(url, options);
    this.#socket.on("upgrade", ({ socket }) => {
      // After "open", this listener gets each chunk after ws has parsed it.
      this.#socket.on("open", () => socket.on("data", () => this.#noteChunk()));
    });
    this.#socket.on("open", () => {
      this.#noteAnswer();
      listener.opened();
    });
    for (const name of ["message", "ping", "pong"]) this.#socket.on(name, () => (this.#hasChunkEndedFrame = true));
    this.#socket.on("message", (data) => this.#receive(data.toString()));
    this.#socket.on("unexpected-response", (_, response) => {
      describeRefusal(response).then(
        (problem) => this.drop(problem),
        (error) => this.drop(`refused with status ${response.statusCode}: ${messageOf(error)}`),
      );
    });
    this.#socket.on("error", (error) => this.drop(messageOf(error)));
    this.#socket.on("close", (code, reason) => {
      if (code === NO_CLOSE_FRAME) this.drop("the connection was lost");
      else this.drop(`the host closed the connection with ${code}${reason.length > 0 ? `: ${reason}` : ""}`);
    });
  }

  get isOpen() {
    return this.#socket.readyState === WebSocket.OPEN;
  }

  /** A frame is lost if the connection is not open. The next connection repeats what matters. @param {string} json */
  send(json) {
    if (this.isOpen) this.#socket.send(json);
  }

  /** Tells the host to end the lease. The connection is closed when the host has answered, or has been silent. */
  close() {
    if (this.isOpen) this.#socket.close(NORMAL_CLOSURE);
    else this.drop("the worker has stopped");
  }

  /** @param {string} problem */
  drop(problem) {
    if (this.#isClosed) return;
    this.#isClosed = true;
    clearTimeout(this.#silenceTimer);
    this.#socket.terminate();
    this.#tunnel.abort();
    this.#listener.closed(problem.replace(/\p{Cc}+/gu, " "));
  }

  /** A process that was frozen reads old frames before its timers fire. Their jobs may run elsewhere by now. */
  get #isOverdue() {
    return now() - this.#lastAnswer > SILENCE_LIMIT;
  }

  /** No `welcome` can pass a large frame, so the progress of that frame counts as an answer. */
  #noteChunk() {
    if (this.isOpen && !this.#hasChunkEndedFrame && !this.#isOverdue) this.#noteAnswer();
    this.#hasChunkEndedFrame = false;
  }

  #noteAnswer() {
    this.#lastAnswer = now();
    this.#silenceTimer.refresh();
  }

  /** @param {string} json */
  #receive(json) {
    if (!this.isOpen) return;
    if (this.#isOverdue) return this.drop(SILENCE);
    const frame = parseOrUndefined(json);
    if (typeof frame?.frame !== "string") return this.drop("the host sent a frame that is not part of the protocol");
    if (frame.frame === "welcome") this.#noteAnswer();
    this.#listener.received(frame, json);
  }
}
