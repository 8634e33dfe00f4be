// What a run requested and read: its HTTP exchanges, SQL statements and state.

import { contentBlock, contentDisclosure, disclosure } from "./content.js";
import { code, facts, h, number, plural, section, time } from "./dom.js";
import { table } from "./table.js";

/** @import { Content } from "./content.js" */
/** @typedef {[name: string, value: string][]} HeaderList */
/** @typedef {{ status: number, headers: HeaderList, body: Content | null, body_recorded: boolean }} RecordedResponse */
/**
 * @typedef {object} RecordedHttp
 * @property {string} method
 * @property {string} url
 * @property {HeaderList} headers
 * @property {Content | null} body
 * @property {RecordedResponse | null} response
 * @property {string | null} error
 */
/**
 * @typedef {object} RecordedSql
 * @property {string} statement
 * @property {string[]} parameters
 * @property {string[]} columns
 * @property {string[][]} rows
 * @property {number | null} affected
 * @property {string | null} error
 */
/** @typedef {{ key: string, scan: string | null, value: Content | null }} RecordedRead */
/**
 * @typedef {object} RecordedRun
 * @property {number} attempt
 * @property {string} finished_at
 * @property {string} result
 * @property {boolean} truncated
 * @property {RecordedHttp[]} http
 * @property {RecordedSql[]} sql
 * @property {RecordedRead[]} state
 */

/** @param {string} label @param {HeaderList} headers */
function headerDisclosure(label, headers) {
  return headers.length > 0 && disclosure(`${label} (${number(headers.length)})`, () => facts(headers));
}

/** @param {RecordedResponse} response */
function responseBody({ body, body_recorded: isRecorded }) {
  if (body) return contentBlock("Response body", body);
  const missing = "The body was not recorded: it was too large, could not be decoded, or was not read to its end.";
  return h("p", { class: "hint" }, isRecorded ? "The response has no body." : missing);
}

/** @param {RecordedHttp} exchange */
function exchangeEntry({ method, url, headers, body, response, error }) {
  const isError = response === null || response.status >= 400;
  const status = h("span", { class: `badge ${isError ? "bad" : "plain"}` }, response?.status ?? "no response");
  return disclosure([status, " ", h("code", {}, `${method} ${url}`)], () => [
    error && h("pre", { class: "error" }, error),
    response && [responseBody(response), headerDisclosure("Response headers", response.headers)],
    body && contentDisclosure("Request body", body),
    headerDisclosure("Request headers", headers),
  ]);
}

/** @param {RecordedSql} sql */
function statementEntry({ statement, parameters, columns, rows, affected, error }) {
  const count = columns.length > 0 ? plural(rows.length, "row") : `${number(affected)} affected`;
  const result = h("span", { class: `badge ${error ? "bad" : "plain"}` }, error ? "failed" : count);
  const cells = columns.map((name, index) => [name, (/** @type {string[]} */ row) => h("code", {}, row[index])]);
  return disclosure([result, " ", h("code", {}, statement)], () => [
    error && h("pre", { class: "error" }, error),
    parameters.length > 0
      ? facts(parameters.map((value, index) => [`Parameter ${index + 1}`, code(value)]))
      : h("p", { class: "hint" }, "The statement has no parameters."),
    rows.length > 0 && h("div", { class: "page" }, table("Rows", cells, rows)),
  ]);
}

/** @param {RecordedRead} read */
function readEntry({ key, scan, value }) {
  /** @param {string} result */
  const summary = (result) => [h("span", { class: "badge plain" }, result), " ", h("code", {}, key)];
  if (value === null) return h("p", {}, summary(scan === null ? "not set" : "empty scan"));
  const origin = scan !== null && h("span", { class: "hint" }, ` in the scan of “${scan}”`);
  return disclosure([summary(plural(value.bytes, "byte")), origin], () => contentBlock("Value", value));
}

/** @param {string} title @param {HTMLElement[]} entries */
function entryList(title, entries) {
  if (entries.length === 0) return null;
  const items = entries.map((entry) => h("li", {}, entry));
  return [h("h3", {}, title), h("ol", { class: "entries", "aria-label": title }, items)];
}

/**
 * @param {RecordedRun} recording
 * @param {boolean} hasFailed The last response often explains a failure, so it is then open.
 */
function recordedInputs({ attempt, finished_at: finishedAt, truncated, http, sql, state }, hasFailed) {
  const exchanges = http.map(exchangeEntry);
  const last = exchanges.at(-1);
  if (last && hasFailed) last.open = true;
  const isEmpty = http.length + sql.length + state.length === 0;
  return [
    h(
      "p",
      { class: "hint" },
      `Attempt ${attempt}, which ended `,
      time(finishedAt),
      isEmpty ? ", made no request and read nothing." : ". Credentials are removed.",
    ),
    truncated && h("p", { class: "standing warn" }, "Some entries or bodies were left out to fit limits.recording."),
    entryList("HTTP requests", exchanges),
    entryList("SQL statements", sql.map(statementEntry)),
    entryList("State reads", state.map(readEntry)),
  ];
}

/**
 * The section of an event's page. Null if no handler has run.
 * @param {{ recording: RecordedRun | null, why_no_recording: string | null }} event
 * @param {boolean} hasFailed
 */
export function recordingSection({ recording, why_no_recording: whyNot }, hasFailed) {
  if (recording) return section("Requests and reads", recordedInputs(recording, hasFailed));
  return whyNot && section("Requests and reads", h("p", { class: "hint" }, `Not shown: ${whyNot}`));
}
