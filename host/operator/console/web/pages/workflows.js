// Workflows by type, status, current step and version, with their counts and the actions on a filtered group.

import { get, inScope } from "../api.js";
import {
  badge,
  breakable,
  digest,
  empty,
  h,
  heading,
  link,
  number,
  parts,
  plural,
  redraw,
  section,
  short,
} from "../dom.js";
import { FIELD, asked, currentQuery, filters } from "../filters.js";
import { listing, table } from "../table.js";
import { CANCEL, RETRY, SIGNAL, workflowButton } from "../workflow-actions.js";
import { workflowColumns } from "../workflow-table.js";

/** @typedef {Record<string, string>} Query */
/**
 * @typedef {object} Group
 * @property {string} endpoint
 * @property {string} type
 * @property {string} status
 * @property {string | null} waiting_for
 * @property {number} count
 * @property {string} oldest_since
 * @property {Record<string, number>} versions
 */
/** @typedef {{ total: number, by_status: Record<string, number>, groups: Group[], omitted_groups: number }} Counts */

const STATUSES = ["failed", "failing", "waiting", "running", "not-started", "completed", "cancelled", "skipped"];
const FIELDS = [
  { name: "status", label: "Status", choices: STATUSES.map((status) => [status, status]) },
  FIELD.type,
  { name: "waiting_for", label: "Current step", hint: "step pay" },
  { name: "digest", label: "Version" },
  FIELD.endpoint,
  FIELD.session,
  { ...FIELD.until, label: "Older than", hint: "1h, 2d" },
];
// Further groups are folded, so that the listing below them stays in reach.
const UNFOLDED_GROUPS = 8;
/** @type {[unit: string, seconds: number][]} */
const AGE_UNITS = [
  ["day", 86_400],
  ["hour", 3_600],
  ["minute", 60],
];

/** Such as "2 days". @param {string} since */
function age(since) {
  const seconds = Math.max(0, (Date.now() - Date.parse(since)) / 1_000);
  const [unit, size] = AGE_UNITS.find(([, size]) => seconds >= size) ?? ["second", 1];
  return plural(Math.floor(seconds / size), unit);
}

/**
 * What a group's workflows do, in the singular and the plural, and the object of that verb.
 * @param {Group} group
 * @returns {[one: string, many: string, object?: string]}
 */
function predicate({ status, waiting_for: operation }) {
  if (operation === null) return [`is ${status}`, `are ${status}`];
  if (status === "failed") return ["has failed at", "have failed at", operation];
  if (operation === "sleep") return ["sleeps", "sleep"];
  if (operation.startsWith("step ")) return ["is at", "are at", operation];
  return ["waits for", "wait for", operation.replace(/^receive /, "")];
}

/** @param {Group} group @param {Query} query */
function groupFilter({ endpoint, type, status, waiting_for: operation }, query) {
  return { ...query, endpoint, type, status, waiting_for: operation };
}

/** Such as "41 wait for Approved, the oldest for 2 days". @param {Group} group @param {Query} query */
function groupSentence(group, query) {
  const { count, oldest_since: since } = group;
  const [one, many, object] = predicate(group);
  const subject = [h("b", {}, number(count)), ` ${count === 1 ? one : many}`, object && [" ", breakable(object)]];
  const duration = h("span", { title: since }, `${count === 1 ? "," : ", the oldest"} for ${age(since)}`);
  return h("span", {}, link("workflows", groupFilter(group, query), subject), duration);
}

/** @param {Group} group @param {Query} query */
function versionLinks(group, query) {
  const filter = groupFilter(group, query);
  const links = Object.entries(group.versions).map(([version, count]) =>
    h(
      "div",
      { class: "when" },
      link("workflows", { ...filter, digest: version }, digest(version)),
      ` × ${number(count)}`,
    ),
  );
  return h("div", {}, links);
}

/** @param {Group[]} groups @param {Query} query */
function groupTable(groups, query) {
  /** @type {[string, (group: Group) => unknown, string?][]} */
  const columns = [
    ["Workflows", (group) => groupSentence(group, query), "wide"],
    ["Status", ({ status }) => badge(status)],
    ["Type", ({ type }) => short(type)],
    ["Endpoint", ({ endpoint }) => short(endpoint)],
    ["Versions", (group) => versionLinks(group, query)],
  ];
  return h("div", { class: "page" }, table("Counts", columns, groups));
}

/** @param {Counts} counts @param {Query} query @param {boolean} isUnfolded */
function countSection({ total, by_status: byStatus, groups, omitted_groups: omitted }, query, isUnfolded) {
  const statuses = STATUSES.filter((status) => byStatus[status] > 0).map((status) =>
    link("workflows", { ...query, status }, badge(status), ` ${number(byStatus[status])}`),
  );
  const folded = groups.slice(UNFOLDED_GROUPS);
  const body = h(
    "div",
    { class: "stack compact" },
    h("p", { class: "totals" }, h("b", {}, plural(total, "workflow")), statuses),
    groupTable(groups.slice(0, UNFOLDED_GROUPS), query),
    folded.length > 0 &&
      h(
        "details",
        { open: isUnfolded },
        h("summary", {}, plural(folded.length, "more group")),
        groupTable(folded, query),
      ),
    omitted > 0 && h("p", { class: "hint" }, `${plural(omitted, "further group")} not shown. Narrow the filter.`),
  );
  return section("Counts", body);
}

/**
 * @param {HTMLElement} main
 * @param {{ query: Query }} route
 * @param {{ refresh: (() => Promise<void>) | null, again: () => Promise<void>, manual: boolean }} life
 */
export function workflows(main, { query }, life) {
  const isFiltered = Object.values(query).some(Boolean);
  const counts = h("div", { class: "stack" });
  const page = h("div", { class: "page" });
  const keep = parts();
  const loadPage = listing(page, {
    path: "workflows",
    query: () => asked(query),
    render: (/** @type {object[]} */ items) => table("Workflows", workflowColumns, items),
    none: () =>
      isFiltered
        ? empty("No matching workflows", ["Remove a filter, or ", link("workflows", {}, "see all workflows"), "."])
        : empty(
            inScope("No workflows"),
            "A workflow appears here from its start until one inbox.retention after its end.",
          ),
  });
  const loadCounts = async () => {
    /** @type {Counts} */
    const found = await get("workflows/counts", asked(query));
    const ages = found.groups.map((group) => age(group.oldest_since));
    const isUnfolded = counts.querySelector("details[open]") !== null;
    redraw(counts, found.total > 0 && keep("counts", [found, ages], () => countSection(found, query, isUnfolded)));
  };
  // To count by age, the host reads every matching workflow.
  life.manual = !query.session && Boolean(query.until);
  life.refresh = async () => {
    await Promise.all([loadCounts(), loadPage()]);
  };

  const target = { filter: currentQuery };
  const availability = isFiltered ? {} : { disabled: true, title: "Set a filter first" };
  const buttons = [RETRY, SIGNAL, CANCEL].map((action) =>
    workflowButton(action, target, { label: `${action.verb} matching…`, ...availability }),
  );
  const about = `Running and recently ended workflows.${life.manual ? " This list refreshes only on request." : ""}`;
  main.append(heading("Workflows", about, buttons), filters("workflows", query, FIELDS), counts, page);
}
