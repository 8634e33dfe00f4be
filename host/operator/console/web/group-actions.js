// Resubmits or skips the events of a failed group that match the page's filter.

import { actionButton, nothingTo } from "./actions.js";
import { find, post, randomKey } from "./api.js";
import { REASON } from "./dialog.js";
import { h, number, plural, redraw, segment } from "./dom.js";
import { asked, currentQuery, filterLine } from "./filters.js";
import { followJob, followReceipts, outcomeList, pause } from "./outcomes.js";

/** @import { Outcome } from "./outcomes.js" */
/** @typedef {{ key: string, endpoint: string, event_type?: string, kind: string, first_line: string }} Group */
/** @typedef {{ done: number, total: number }} JobProgress */

const POLL_INTERVAL = 1_000;

/**
 * Waits for a request that starts the job `id`, and reports the job's progress meanwhile. If the request fails but the
 * job goes on, as after a proxy's timeout, this returns the job's result.
 * @param {string} id
 * @param {Promise<object>} request
 * @param {(job: JobProgress) => void} report
 */
async function jobResult(id, request, report) {
  const settled = request.then(
    (result) => ({ result, error: undefined }),
    (error) => ({ result: undefined, error }),
  );
  for (;;) {
    const response = await Promise.race([settled, pause(POLL_INTERVAL).then(() => undefined)]);
    if (response?.result) return response.result;
    // The request reports any problem with the host.
    const job = await find(`jobs/${id}`, { result: true }).catch(() => null);
    if (job?.result) return job.result;
    if (job) report(job);
    if (response) {
      if (!job || job.error) throw response.error;
      await pause(POLL_INTERVAL);
    }
  }
}

/**
 * @param {Group} group
 * @param {"Resubmit" | "Skip"} verb
 * @returns {Promise<import("./actions.js").Plan | undefined>}
 */
async function plan({ key, endpoint, event_type: type, kind, first_line: summary }, verb) {
  const path = `groups/${segment(key)}/${verb.toLowerCase()}`;
  // The group's key already selects a type and an endpoint.
  const { session, digest, error, outcome, since, until, ...query } = currentQuery();
  if ((query.type && query.type !== type) || (query.endpoint && query.endpoint !== endpoint)) {
    return nothingTo(verb, "The filter excludes this group.");
  }
  const typed = { session, digest, error, outcome, since, until };
  const filter = asked(typed);
  /** @type {(result: { refused: { event_id: string, text: string }[] }) => Outcome[]} */
  const refusals = ({ refused }) => refused.map((refusal) => ({ ...refusal, state: "refused", endpoint }));
  const preview = await post(path, { ...filter, reason: "dry run", dry_run: true });
  const leftOut = preview.refused.length > 0 && [
    h("h3", {}, `Left out (${number(preview.refused.length)})`),
    outcomeList(refusals(preview), "Left out"),
  ];
  if (preview.count === 0) return nothingTo(verb, leftOut || "No event of this group matches now.");

  const title = `${verb} ${plural(preview.count, "event")}`;
  const job = randomKey().slice(0, 16);
  const status = h("div", {});
  /** @param {JobProgress} progress */
  const showProgress = ({ done, total }) =>
    redraw(
      status,
      h("progress", { max: total, value: done, "aria-label": `${verb}: progress` }),
      ` ${number(done)} of ${plural(total, "event")}. The job continues if you leave this page.`,
    );
  const request = { ...filter, until: preview.cut_off, previewed: preview.events };
  return {
    title: `${title}?`,
    verb: title,
    danger: verb === "Skip",
    about: [h("p", {}, h("b", {}, kind), ": ", summary), filterLine({ endpoint, type, ...typed }), leftOut, status],
    fields: [REASON],
    send: ({ reason }) => jobResult(job, post(path, { ...request, reason }, { job }), showProgress),
    report: (result) =>
      result.accepted > 0
        ? followJob(title, job, key.split(","), refusals(result))
        : followReceipts(title, [], { known: refusals(result) }),
  };
}

/** @param {Group} group @param {"Resubmit" | "Skip"} verb */
export function groupButton(group, verb) {
  const attributes = { class: verb === "Skip" && "danger", "aria-label": `${verb} group ${group.first_line}` };
  return actionButton(`${verb}…`, () => plan(group, verb), attributes);
}
