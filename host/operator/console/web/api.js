// The host's API. The token is kept for this tab and sent in a header: there is no cookie, so no other site can act in the operator's name.

import { parseJson } from "./json.js";

const KEY = "sprag-token";

// sessionStorage may be forbidden; then the token lives as long as the page.
let memory = null;
export const token = {
  get() {
    try { return sessionStorage.getItem(KEY) ?? memory; } catch { return memory; }
  },
  set(value) {
    memory = value;
    try { value === null ? sessionStorage.removeItem(KEY) : sessionStorage.setItem(KEY, value); } catch { /* memory has it */ }
  },
};

// The code of a repeat that came while the first request was still being answered.
const UNDER_WAY = "SPR0217";
const NOT_FOUND = "SPR0201";

// `status` 0: no answer at all.
export class ApiError extends Error {
  constructor(status, problem) {
    super(problem.detail ?? problem.title ?? `the host returned ${status}`);
    this.status = status;
    this.title = problem.title;
    this.code = problem.code;
    this.problem = problem;
    this.choices = problem.choices ?? [];
  }
}

const signedOut = new EventTarget();
export const onSignedOut = (listener) => signedOut.addEventListener("out", listener);

export let me = { name: null, role: null, endpoint: null };
export const may = (role) => role === "reader" || role === me.role || me.role === "owner";

// The title of an empty list, which says nothing about the endpoints that the token cannot see.
export const inScope = (title) => (me.endpoint ? `${title} at ${me.endpoint}` : title);

export async function whoAmI() {
  me = await get("me");
  return me;
}

export async function ask(path, options = {}) {
  const held = options.token === undefined ? token.get() : options.token;
  const headers = { accept: "application/json", ...options.headers };
  // A header cannot carry other characters, and no token has them.
  if (/[^ -~]/.test(held ?? "")) throw new ApiError(401, { detail: "It contains a character that no token has. Copy it again." });
  if (held) headers.authorization = `Bearer ${held}`;
  let response;
  try {
    response = await fetch(`/api/${path}`, { ...options, headers, cache: "no-store", credentials: "omit", redirect: "error" });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, { title: "Cannot reach the host", detail: "Check its log, or start it with `sprag run`." });
  }
  if (response.ok) return response;
  let problem = {};
  try { problem = await response.json(); } catch { problem = { title: response.statusText }; }
  if (response.status === 401 && options.token === undefined && held === token.get()) {
    token.set(null);
    signedOut.dispatchEvent(new Event("out"));
  }
  if (problem.code === UNDER_WAY) problem = { ...problem, title: "Request already in progress", detail: "The first request has not finished. Try again shortly to get its result." };
  throw Object.assign(new ApiError(response.status, problem), { headers: response.headers });
}

export function search(query) {
  const given = Object.entries(query ?? {}).filter(([, value]) => value !== null && value !== undefined && value !== "" && value !== false);
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

export const get = async (path, query, options) => parseJson(await (await ask(path + search(query), options)).text());

// Like `get`, but null if the host has no such thing.
export async function find(path, query) {
  try {
    return await get(path, query);
  } catch (error) {
    if (error.code === NOT_FOUND) return null;
    throw error;
  }
}

export function randomKey() {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

// A mutation. As long as no answer came, a repeat of the same request has the same key, so it happens once however often it is sent.
const unanswered = new Map();
/**
 * @param {string} path
 * @param {object | string} body A string is JSON already.
 * @param {object} [query]
 */
export async function post(path, body = {}, query = undefined, parse = parseJson) {
  const address = path + search(query);
  const text = typeof body === "string" ? body : JSON.stringify(body);
  const request = `${address}\n${text}`;
  const key = unanswered.get(request) ?? randomKey();
  unanswered.set(request, key);
  try {
    const response = await ask(address, {
      method: "POST", body: text, headers: { "content-type": "application/json", "idempotency-key": key },
    });
    const answer = parse(await response.text());
    unanswered.delete(request);
    return answer;
  } catch (error) {
    if (error.status > 0 && error.status < 500 && error.code !== UNDER_WAY) unanswered.delete(request);
    throw error;
  }
}

// The one-time ticket of the link that `sprag dev` prints.
export async function redeem(ticket) {
  const response = await ask("session", {
    method: "POST", token: null, body: JSON.stringify({ ticket }), headers: { "content-type": "application/json", "idempotency-key": randomKey() },
  });
  token.set((await response.json()).token);
}

// Ends a link's session on the host. Other tokens stay valid, and are only forgotten.
export async function signOut() {
  await post("session/end");
  token.set(null);
}

// Server-sent events, read by fetch because EventSource cannot send the header. Ends when the host closes it.
export async function stream(path, onEvent, signal, onOpen) {
  const response = await ask(path, { headers: { accept: "text/event-stream" }, signal });
  onOpen();
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  let data = [];
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const lines = (rest + value).split(/\r\n|\n|\r(?!$)/);
    rest = lines.pop();
    for (const line of lines) {
      if (line === "") {
        if (data.length) onEvent(JSON.parse(data.join("\n")));
        data = [];
      } else if (line.startsWith("data:")) data.push(line.slice(5).replace(/^ /, ""));
    }
  }
}
