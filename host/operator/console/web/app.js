// The console: signing in, the frame around the pages, and which page the address means. Start reading at `begin`.

import { failed } from "./actions.js";
import { me, onSignedOut, redeem, signOut, token, whoAmI } from "./api.js";
import { closeDialogs } from "./dialog.js";
import { address, button, clock, h, icon, problem, readSegment, redraw, tick } from "./dom.js";
import { currentQuery } from "./filters.js";
import { keys } from "./keys.js";
import { call } from "./pages/call.js";
import { event } from "./pages/event.js";
import { events } from "./pages/events.js";
import { handler } from "./pages/handler.js";
import { endpoints, handlers } from "./pages/host.js";
import { jobs } from "./pages/jobs.js";
import { live } from "./pages/live.js";
import { offsets } from "./pages/offsets.js";
import { overview } from "./pages/overview.js";
import { audit, deadLetters, inbox, outbox, parked, scheduled, waiting } from "./pages/queues.js";
import { schedules } from "./pages/schedules.js";
import { search as searchPage } from "./pages/search.js";
import { session } from "./pages/session.js";
import { groups, sessions } from "./pages/sessions.js";
import { state } from "./pages/state.js";
import { tokens } from "./pages/tokens.js";
import { workflow } from "./pages/workflow.js";
import { workflows } from "./pages/workflows.js";

const PAGES = [
  { path: "overview", title: "Overview", key: "o", render: overview, group: "Now" },
  { path: "live", title: "Live", key: "l", render: live },
  { path: "events", title: "Events", key: "e", render: events, group: "Messages" },
  { path: "groups", title: "Failed groups", key: "f", render: groups },
  { path: "sessions", title: "Sessions", key: "s", render: sessions },
  { path: "workflows", title: "Workflows", key: "k", render: workflows },
  { path: "waiting", title: "Waiting", key: "w", render: waiting },
  { path: "parked", title: "Parked", key: "p", render: parked },
  { path: "scheduled", title: "Scheduled", key: "t", render: scheduled },
  { path: "dead-letters", title: "Dead letters", key: "d", render: deadLetters },
  { path: "call", title: "Call or query", key: "c", render: call },
  { path: "inbox", title: "Inbox", key: "i", render: inbox, group: "Stores" },
  { path: "outbox", title: "Outbox", key: "x", render: outbox },
  { path: "state", title: "State", key: "v", render: state },
  { path: "handlers", title: "Handlers", key: "h", render: handlers, group: "Host" },
  { path: "endpoints", title: "Endpoints", key: "n", render: endpoints },
  { path: "schedules", title: "Schedules", key: "u", render: schedules },
  { path: "offsets", title: "Kafka", key: "q", render: offsets },
  { path: "tokens", title: "Tokens", key: "y", render: tokens },
  { path: "jobs", title: "Jobs", key: "b", render: jobs },
  { path: "audit", title: "Audit", key: "a", render: audit },
];
// The page of one item, at `#/PATH/ID`.
const DETAIL_PAGES = new Map(Object.entries({ events: event, handlers: handler, sessions: session, workflows: workflow }));
const THEME = "sprag-theme";
const TICK = 1_000;
const EVERY = 5_000;

// The life of a page: what it started ends with it.
class Life {
  #stop = new AbortController();
  #loading = Promise.resolve();
  #hasLoaded = false;
  // Set by the page: loads what it shows, and throws when that fails. A page without one needs none.
  refresh = null;
  // Set by a page whose refresh is expensive for the host. It then refreshes only on request.
  manual = false;
  get over() { return this.#stop.signal.aborted; }
  get signal() { return this.#stop.signal; }
  end() { this.#stop.abort(); }

  // Loads once more, one after another, so that nothing older is shown last. What was there stays when that fails, and is said to be old.
  again = () => {
    this.#loading = this.#loading.then(async () => {
      if (!this.refresh || this.over) return;
      try {
        await this.refresh();
        this.#hasLoaded = true;
        if (!this.over) fresh();
      } catch (error) {
        if (this.over) return;
        const stale = { title: `Refresh failed; showing data from ${document.querySelector("#fresh").textContent}`, message: error.message };
        redraw(document.querySelector("#stale"), problem(this.#hasLoaded ? stale : error, this.again));
      }
    });
    return this.#loading;
  };

  // By itself, while somebody looks: not behind an open question, nor while text is marked or a button pressed. A host that takes long is asked less often.
  async follow() {
    let pause = EVERY;
    while (!this.over && !(this.manual && this.#hasLoaded)) {
      await new Promise((resolve) => { setTimeout(resolve, pause); });
      if (document.hidden || document.querySelector("dialog[open], main :active") || !getSelection().isCollapsed) continue;
      const began = Date.now();
      await this.again();
      pause = Math.max(EVERY, 10 * (Date.now() - began));
    }
  }
}

function fresh() {
  document.querySelector("#stale").replaceChildren();
  document.querySelector("#fresh").textContent = clock(Date.now(), { hour: "2-digit", minute: "2-digit", second: "2-digit" });
}

const scopeNotice = () => (me.endpoint
  ? h("p", { id: "scope", class: "standing info" }, "Your token is restricted to the endpoint ", h("b", {}, me.endpoint), ". You cannot see other endpoints, or their queues and schedules.")
  : "");

let life = new Life();

function route() {
  const [path] = location.hash.replace(/^#\/?/, "").split("?");
  const query = currentQuery();
  const [name, ...rest] = path.split("/");
  if (DETAIL_PAGES.has(name) && rest.length) {
    const page = { path: name, render: DETAIL_PAGES.get(name) };
    let id = rest.join("/");
    try { id = readSegment(id); } catch { /* as it is */ }
    return { page, query, id };
  }
  if (name === "search") return { page: { path: name, title: "Search", render: searchPage }, query };
  return { page: PAGES.find((page) => page.path === (name || "overview")), query };
}

async function render() {
  const main = document.querySelector("main#main");
  if (!main) return;
  life.end();
  const mine = new Life();
  life = mine;
  const { page, ...rest } = route();
  document.title = `${rest.id ?? page?.title ?? "Not found"} · Sprag`;
  for (const item of document.querySelectorAll("#pages a")) {
    const here = item.getAttribute("href") === `#/${page?.path}`;
    here ? item.setAttribute("aria-current", "page") : item.removeAttribute("aria-current");
    if (here && innerWidth < 800) item.scrollIntoView({ block: "nearest", inline: "center" });
  }
  // A page writes into an element of its own, so that a slow one cannot write below the next.
  const place = h("div", { class: "stack" });
  const field = document.activeElement?.closest("main .filters") && document.activeElement.id;
  main.dataset.route = location.hash;
  main.replaceChildren(h("div", { id: "stale" }), scopeNotice(), place);
  main.setAttribute("aria-busy", "true");
  try {
    if (!page) {
      place.append(problem({ title: "Page not found", message: "Choose a page from the menu." }));
      return;
    }
    page.render(place, rest, mine);
    scrollTo(0, 0);
    // Who filters goes on in the same field. Else what is read aloud, and where Tab goes on, is the new page.
    if (field) document.getElementById(field)?.focus();
    document.querySelector("#refresh").disabled = !mine.refresh;
    document.querySelector("#fresh").textContent = "";
    await mine.again();
    if (mine.over) return;
    if (!document.activeElement?.closest("main, dialog, header")) place.querySelector("h1")?.focus({ preventScroll: true });
    if (mine.refresh) mine.follow();
  } catch (error) {
    if (!mine.over) place.append(problem(error, render));
  } finally {
    if (!mine.over) {
      main.removeAttribute("aria-busy");
      main.dispatchEvent(new Event("loaded"));
    }
  }
}

// --- Dark and light -----------------------------------------------------------------------------------------------------------

function stored(key) {
  try { return localStorage.getItem(key); } catch { return null; }
}

function theme(value) {
  if (value) document.documentElement.dataset.theme = value;
}

function switchTheme() {
  const dark = matchMedia("(prefers-color-scheme: dark)").matches;
  const now = document.documentElement.dataset.theme ?? (dark ? "dark" : "light");
  const next = now === "dark" ? "light" : "dark";
  theme(next);
  try { localStorage.setItem(THEME, next); } catch { /* it lasts as long as the page */ }
}

// --- The frame ------------------------------------------------------------------------------------------------------------------

function frame() {
  const search = h("input", { id: "search", type: "search", placeholder: "Session, correlation id, type or event id…", "aria-label": "Search by session, correlation id, type or event id", "aria-keyshortcuts": "/", spellcheck: "false", autocomplete: "off" });
  const list = [];
  for (const page of PAGES) {
    if (page.group) list.push(h("li", { class: "group", "aria-hidden": "true" }, page.group));
    list.push(h("li", {}, h("a", { href: `#/${page.path}`, title: `g ${page.key}` }, page.title)));
  }
  document.body.replaceChildren(
    h("a", { class: "skip", href: "#main", onclick: (event) => { event.preventDefault(); document.querySelector("main").focus(); } }, "Skip to content"),
    h("header", { id: "top" },
      h("a", { class: "brand", href: "#/overview" }, "Sprag"),
      h("form", { role: "search", "aria-label": "Events", onsubmit: (event) => { event.preventDefault(); location.hash = address("search", { q: search.value.trim() }); } }, search, h("kbd", { "aria-hidden": "true" }, "/")),
      h("div", { class: "who" },
        h("span", { id: "fresh", class: "hint", title: "Last refresh" }),
        button(icon("M13.5 2v4.5H9l1.7-1.7A4 4 0 1 0 12 8h2a6 6 0 1 1-1.9-4.4z"), () => life.again(), { class: "quiet", id: "refresh", "aria-label": "Refresh this page", title: "Refresh (r)" }),
        me.name && h("span", { id: "me" }, me.name, me.role && h("span", { class: "badge plain" }, me.role), me.endpoint && h("span", { class: "hint" }, ` at ${me.endpoint}`)),
        button(icon("M8 1a7 7 0 1 0 0 14A7 7 0 0 0 8 1zm0 2v10A5 5 0 0 1 8 3z"), switchTheme, { class: "quiet", "aria-label": "Switch between dark and light", title: "Dark or light", id: "theme" }),
        button("Sign out", () => signOut().then(() => signIn(), failed), { class: "quiet" }))),
    h("nav", { id: "pages", "aria-label": "Pages" }, h("div", {}, h("ul", {}, list), h("p", { class: "hint" }, h("kbd", {}, "?"), " shortcuts"))),
    h("main", { id: "main", tabindex: "-1" }),
    h("div", { id: "notes", role: "status", "aria-live": "polite" }));
}

function signIn(error) {
  life.end();
  document.title = "Sign in · Sprag";
  const note = h("div", { "aria-live": "assertive" }, error && problem(error));
  const input = h("input", { id: "token", type: "password", autocomplete: "off", spellcheck: "false", required: true });
  const form = h("form", {
    novalidate: true,
    onsubmit: async (event) => {
      event.preventDefault();
      token.set(input.value.trim());
      try {
        await enter();
      } catch (failure) {
        token.set(null);
        if (failure.status === 401) failure.title = "Invalid token";
        signIn(failure);
      }
    },
  }, h("div", { class: "field" }, h("label", { for: "token" }, "Token"), input), h("button", { type: "submit", class: "primary" }, "Sign in"));
  closeDialogs();
  document.body.replaceChildren(h("main", { class: "sign-in" }, h("h1", {}, "Sprag"), note, form,
    h("p", { class: "hint" }, "The token of the host on this machine is in ", h("code", {}, ".sprag/host.json"), ", next to its sprag.toml. It is kept for this tab only.")),
  h("div", { id: "notes", role: "status", "aria-live": "polite" }));
  input.focus();
}

async function enter() {
  await whoAmI();
  frame();
  await render();
}

// `/#ticket=…` is good once; it leaves the address before anything else happens.
function ticket() {
  const found = /^#ticket=(.*)$/s.exec(location.hash);
  if (!found) return null;
  history.replaceState(null, "", "/#/overview");
  return new URLSearchParams(found[0].slice(1)).get("ticket");
}

// A link that no longer works leaves a tab that is signed in as it is.
async function start() {
  const once = ticket();
  let refusal;
  try {
    if (once !== null) await redeem(once);
  } catch (error) {
    if (error.status !== 0) error.title = "This link was already used or has expired";
    refusal = error;
  }
  if (!token.get()) return signIn(refusal);
  try {
    await enter();
    if (refusal) failed(refusal);
  } catch (error) {
    signIn(error);
    // The token is still there if the host could not check it.
    if (token.get()) setTimeout(() => token.get() && !document.querySelector("main#main") && start(), EVERY);
  }
}

function begin() {
  theme(stored(THEME));
  addEventListener("hashchange", () => {
    closeDialogs();
    if (location.hash.startsWith("#ticket=")) start();
    else render();
  });
  addEventListener("sprag-filtered", () => document.querySelector("main").dataset.route === location.hash || render());
  addEventListener("sprag-changed", () => life.again());
  onSignedOut(() => signIn({ title: "Signed out", message: "The token has expired or was revoked, or the host has restarted. Sign in again." }));
  keys(PAGES, { search: () => document.querySelector("#search")?.focus(), refresh: () => life.again() });
  setInterval(tick, TICK);
  document.addEventListener("visibilitychange", () => document.hidden || life.manual || life.again());
  start();
}

begin();
