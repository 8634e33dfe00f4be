// One handler: its versions, hosts, trial and shadow report, with rollback and promotion.

import { actionButton, tellDone } from "../actions.js";
import { ApiError, get, may, me, post } from "../api.js";
import { MAY_SAY_WHY, notify } from "../dialog.js";
import {
  badge,
  digest,
  empty,
  eventLink,
  facts,
  h,
  heading,
  link,
  number,
  plural,
  redraw,
  section,
  segment,
  text,
  time,
} from "../dom.js";
import { table } from "../table.js";

/** @typedef {{ runs: number, failures: number, stranded: number }} Counts */
/**
 * @typedef {object} VersionFields
 * @property {number} number
 * @property {string} digest
 * @property {string | null} label
 * @property {string | null} by
 * @property {string} at
 * @property {string} state
 * @property {string | null} withdrawn_because
 * @property {number} calls_not_resubmitted
 */
/** @typedef {VersionFields & Counts} Version */
/**
 * @typedef {object} Trial
 * @property {number} version
 * @property {string} state
 * @property {number} percent
 * @property {string} started_at
 * @property {boolean} is_active
 * @property {Counts} live
 * @property {Counts} candidate
 */
/** @typedef {{ host: string, version: number | null, is_current: boolean, error: string | null }} Host */
/** @typedef {{ event_id: string, endpoint: string, live: string | null, candidate: string | null }} Example */
/** @typedef {{ area: string, subject: string, field: string | null, count: number, examples: Example[] }} Difference */
/**
 * @typedef {object} ShadowType
 * @property {string} event_type
 * @property {number} compared
 * @property {number} different
 * @property {number} inconclusive
 * @property {Difference[]} differences
 */
/** @typedef {{ version: number, started_at: string, dropped: number, types: ShadowType[] }} Report */
/**
 * @typedef {object} Change
 * @property {"rollback" | "promote"} action
 * @property {string} verb
 * @property {string} title
 * @property {unknown} about
 * @property {number} [to]
 * @property {boolean} [danger]
 */
/** @typedef {(label: string, change: Change) => HTMLElement} ChangeButton */

/** @param {...unknown} content */
const hint = (...content) => h("div", { class: "hint break" }, ...content);

/** @param {Counts} counts */
function failureRate({ runs, failures }) {
  if (failures === 0 || runs === 0) return number(failures);
  const percent = (100 * failures) / runs;
  return `${number(failures)} (${percent < 0.1 ? "<0.1" : percent.toFixed(1)}%)`;
}

/**
 * The dry run finds the problems that would refuse the change. If it has any, the dialog offers to override them.
 * @param {string} name
 * @param {Change} change
 * @param {{ live: number | null, trial: number | null }} previewed The versions that the page shows.
 * @returns {Promise<import("../actions.js").Plan>}
 */
async function changePlan(name, { action, verb, title, about, to, danger }, previewed) {
  const path = `handlers/${segment(name)}/${action}`;
  /** @type {{ warnings: string[] }} */
  const { warnings } = await post(path, { to, previewed, dry_run: true });
  const force = warnings.length > 0;
  return {
    title,
    about: [h("p", {}, about), warnings.map((warning) => h("p", { class: "standing warn break" }, warning))],
    verb: force ? `${verb} anyway` : verb,
    danger: danger || force,
    fields: [MAY_SAY_WHY],
    send: ({ reason }) => post(path, { to, previewed, force, reason: reason || null }),
    report: (released) => {
      tellDone(released, `${name}: version ${released.handlers[0].version} is live`);
      for (const warning of released.warnings) if (!warnings.includes(warning)) notify("bad", warning);
    },
  };
}

/** @param {Trial} trial @param {ChangeButton} changeButton */
function trialCard(
  { version, state, percent, started_at: started, is_active: isActive, live, candidate },
  changeButton,
) {
  const isCanary = state === "canary";
  /** @param {Counts} counts */
  const failed = (counts) => {
    const stranded = counts.stranded > 0 ? `, with ${plural(counts.stranded, "stranded message")}` : "";
    return `${failureRate(counts)} of ${plural(counts.runs, "run")}${stranded}`;
  };
  return h(
    "section",
    { class: "card", "aria-label": "Trial" },
    h("h2", {}, `Version ${version} is on trial `, badge(state)),
    facts([
      ["Share", isCanary ? `${percent}% of the sessions` : `up to ${percent}% of the messages`],
      ["Started", time(started)],
      isCanary && isActive && ["Canary failures", failed(candidate)],
      isCanary && isActive && ["Live failures", failed(live)],
    ]),
    isCanary && !isActive && hint("The canary gets its share once all hosts have compiled it."),
    h(
      "div",
      { class: "actions" },
      changeButton("Promote", {
        action: "promote",
        verb: "Promote",
        title: `Promote version ${version}?`,
        about: "It becomes the live version on all hosts, for all sessions.",
      }),
      changeButton("Roll back", {
        action: "rollback",
        verb: "Roll back",
        title: `Withdraw version ${version}?`,
        about: isCanary
          ? "Its sessions return to the live version, and its failed events are resubmitted, except for calls."
          : "The shadow trial ends.",
      }),
    ),
  );
}

/**
 * How a version becomes the one that serves. Null if it already is, or is on trial.
 * @param {Version} version
 * @param {boolean} isServed
 * @returns {{ label: string, verb: string, title: string, warning?: string } | null}
 */
function activation(version, isServed) {
  const { number: to, state, runs, withdrawn_because: why } = version;
  if (state === "inactive")
    return { label: `Roll back to ${to}`, verb: "Roll back", title: `Roll back to version ${to}?` };
  if (state === "live" && !isServed)
    return { label: `Restore ${to}`, verb: "Restore", title: `Restore version ${to}?` };
  if (state !== "withdrawn") return null;
  const warning = `Its trial was withdrawn (${why}). Failed: ${failureRate(version)} of ${plural(runs, "run")}.`;
  return { label: `Make ${to} live`, verb: "Make it live", title: `Make the withdrawn version ${to} live?`, warning };
}

/** @param {{ versions: Version[], trial: Trial | null, hosts: Host[] }} history @param {ChangeButton} changeButton */
function versionTable({ versions, trial, hosts }, changeButton) {
  /** @param {Version} version */
  const servers = (version) => hosts.filter((host) => host.version === version.number).length;
  /** @param {Version} version */
  const activate = (version) => {
    const offer = activation(version, servers(version) === hosts.filter((host) => host.is_current).length);
    if (offer === null) return null;
    const { label, warning, ...dialog } = offer;
    const about = [
      warning && h("b", {}, warning, " "),
      "All hosts switch to it. State and tables stay as they are.",
      trial && " The current trial ends.",
    ];
    return changeButton(label, { action: "rollback", to: version.number, about, danger: Boolean(warning), ...dialog });
  };
  /** @param {Version} version */
  const stateCell = (version) => {
    const count = servers(version);
    const isUnserved = version.state === "live" && count === 0;
    return h(
      "div",
      {},
      badge(isUnserved ? "not served" : version.state),
      isUnserved && hint("It is the live version, but no host serves it."),
      count > 0 && hint(`Served by ${number(count)} of ${plural(hosts.length, "host")}.`),
      version.withdrawn_because && hint(version.withdrawn_because),
      keptCalls(version),
    );
  };
  /** @param {Version} version */
  const keptCalls = ({ calls_not_resubmitted: count }) =>
    count > 0 && hint(`Not resubmitted: ${plural(count, "failed call")}.`);
  /** @type {[string, (version: Version) => unknown, string?][]} */
  const columns = [
    ["Version", (it) => h("b", {}, it.number)],
    ["Digest", (it) => digest(it.digest)],
    ["State", stateCell],
    ["Label", (it) => (it.label ? h("span", { class: "break" }, it.label) : text(null))],
    ["By", (it) => (it.by ? h("span", { class: "break" }, it.by) : hint("handlers folder"))],
    ["When", (it) => time(it.at)],
    ["Runs", (it) => number(it.runs), "count"],
    ["Failed", failureRate, "count when"],
    ["", activate, "act"],
  ];
  return table("Versions", columns, versions);
}

/** @param {Host[]} hosts */
function hostTable(hosts) {
  if (hosts.length === 0) return empty("No hosts", "No running host has an endpoint for this handler.");
  /** @param {Host} host */
  const status = ({ is_current: isCurrent, error }) =>
    isCurrent ? h("div", {}, badge(error ? "failed" : "current"), error && hint(error)) : badge("switching");
  /** @type {[string, (host: Host) => unknown][]} */
  const columns = [
    ["Host", (it) => h("span", { class: "break" }, it.host)],
    ["Version", (it) => text(it.version)],
    ["Status", status],
  ];
  return table("Hosts", columns, hosts);
}

/** @type {Record<string, string>} */
const AREAS = {
  state: "state key",
  sql: "statement",
  http: "request",
  unrecorded: "unrecorded input:",
  other: "other differences",
};

/**
 * @param {string} type
 * @param {Difference} difference
 * @param {Set<string | null>} openKeys
 */
function differenceDetails(type, { area, subject, field, count, examples }, openKeys) {
  /** @param {string | null} value */
  const side = (value) => (value === null ? hint("none") : h("code", { class: "break" }, value));
  /** @type {[string, (example: Example) => unknown, string?][]} */
  const columns = [["Event", (it) => eventLink(it.event_id, it.endpoint), "id"]];
  if (examples.some((it) => it.live !== null || it.candidate !== null)) {
    columns.push(["Live", (it) => side(it.live)], ["Candidate", (it) => side(it.candidate)]);
  }
  const key = JSON.stringify([type, area, subject, field]);
  const title = [field && [h("code", {}, field), " in "], `${AREAS[area] ?? area} ${subject}`];
  return h(
    "details",
    { "data-key": key, open: openKeys.has(key) },
    h("summary", { class: "break" }, `${plural(count, "message")}: `, title),
    table("Examples", columns, examples),
  );
}

/**
 * @param {Report} report
 * @param {HTMLElement} previous The content that is being replaced. Its open examples stay open.
 */
function shadowSection({ version, started_at: started, dropped, types }, previous) {
  const openKeys = new Set(Array.from(previous.querySelectorAll("details[open]"), (it) => it.getAttribute("data-key")));
  /** @param {ShadowType} type */
  const card = ({ event_type: type, compared, different, inconclusive, differences }) =>
    h(
      "div",
      { class: "card" },
      h("b", { class: "break" }, type),
      hint(`${number(compared)} compared, ${number(different)} different, ${number(inconclusive)} inconclusive`),
      differences.map((difference) => differenceDetails(type, difference, openKeys)),
    );
  return section(
    `Shadow report of version ${version}`,
    h(
      "div",
      { class: "cards" },
      hint("Started ", time(started), `. Dropped because a host was busy: ${number(dropped)}.`),
      types.length ? types.map(card) : empty("No message has been compared yet"),
    ),
  );
}

/**
 * @param {HTMLElement} main
 * @param {{ id: string }} route
 * @param {{ refresh: (() => Promise<void>) | null, again: () => Promise<void> }} life
 */
export function handler(main, { id: name }, life) {
  const content = h("div", { class: "stack" });
  const mayDeploy = ["owner", "deployer"].includes(String(me.role));
  const mayReadReport = mayDeploy || may("operator");
  const access = mayDeploy
    ? { disabled: false, title: null }
    : { disabled: true, title: "Requires the deployer or owner role" };
  /** @param {unknown} error */
  const unlessNotFound = (error) => {
    if (!(error instanceof ApiError && error.status === 404)) throw error;
  };
  life.refresh = async () => {
    const path = `handlers/${segment(name)}`;
    const [history, report] = await Promise.all([
      get(`${path}/history`).catch(unlessNotFound),
      mayReadReport && get(`${path}/shadow`).catch(unlessNotFound),
    ]);
    if (!history) {
      const advice = ["No version of it has loaded. ", link("handlers", {}, "Handlers"), " shows why."];
      redraw(content, empty("This handler has no versions", advice));
      return;
    }
    /** @type {{ versions: Version[], trial: Trial | null, hosts: Host[] }} */
    const { versions, trial, hosts } = history;
    const previewed = {
      live: versions.find((it) => it.state === "live")?.number ?? null,
      trial: trial?.version ?? null,
    };
    /** @type {ChangeButton} */
    const changeButton = (label, change) => actionButton(label, () => changePlan(name, change, previewed), access);
    redraw(
      content,
      trial && trialCard(trial, changeButton),
      section("Versions", versionTable(history, changeButton)),
      section("Hosts", hostTable(hosts)),
      report && shadowSection(report, content),
      !mayReadReport && trial?.state === "shadow" && hint("Reading the shadow report requires the operator role."),
    );
  };
  main.append(heading(name, "The handler's stored versions, and the version that each host serves."), content);
}
