// The host's interfaces, by the names under which the SDK imports them.

import { toJson } from "../arguments.js";
import * as http from "./http.js";
import * as outgoing from "./outgoing.js";
import { Run } from "./run.js";
import * as state from "./state.js";
import { byKeyBytes, fromVariant, hostError, toProperties, toVariant } from "./values.js";

/** @typedef {[database: string, text: string, parameters: import("./values.js").Variant[]]} SqlArguments */

/** @type {() => [string, string][]} */
function allConfig() {
  const entries = Object.entries(Run.current().options.config ?? {}).sort(byKeyBytes);
  return entries.map(([key, value]) => [key, typeof value === "string" ? value : toJson(key, value)]);
}

function getMetadata() {
  const { eventType, messageId, contentType, replyToSessionId, metadata = {} } = Run.current().message;
  const replySession = replyToSessionId ? { "reply-to-session-id": replyToSessionId } : {};
  return {
    format: "plain",
    eventTypes: [eventType],
    deduplicationId: messageId,
    payloadContentType: contentType,
    ...metadata,
    attributes: toProperties(metadata.attributes),
    systemProperties: toProperties({ ...replySession, ...metadata.systemProperties }),
    annotations: toProperties(metadata.annotations),
    footer: toProperties(metadata.footer),
  };
}

function trace() {
  const { traceparent, tracestate } = Run.current().message.properties ?? {};
  return traceparent ? { traceparent, tracestate } : undefined;
}

/** @type {(...call: SqlArguments) => { count: bigint, columns: string[], rows: unknown[][] }} */
function runStatement(database, text, values) {
  const run = Run.current();
  const stub = run.options.sql;
  if (!stub) throw hostError("refused", "the test host has no sql stub");
  const statement = { database, text, parameters: values.map((value) => fromVariant(value, 1000n)) };
  const result = run.callStub(() => {
    const stubbed = stub(statement);
    if (stubbed instanceof Error) return stubbed;
    if (typeof stubbed === "number") return { count: BigInt(stubbed), columns: [], rows: [] };
    if (!Array.isArray(stubbed)) throw new TypeError("the sql stub must return rows, a row count or an Error");
    const columns = Object.keys(stubbed[0] ?? {});
    const rows = stubbed.map((row) => columns.map((name) => toVariant(name, row[name], 1000n)));
    return { count: BigInt(rows.length), columns, rows };
  });
  if (result instanceof Error) {
    throw hostError("failed", { code: result.code ?? "", constraint: result.constraint, text: result.message });
  }
  run.statements.push(statement);
  return result;
}

export const imports = {
  "sprag:handler/config": { all: allConfig, get: (/** @type {string} */ key) => new Map(allConfig()).get(key) },
  "sprag:handler/context": {
    endpoint: () => Run.current().options.endpoint ?? "test",
    handler: () => "test",
    attempt: () => Run.current().message.attempt ?? 1,
    remaining: () => 5000n,
    trace,
  },
  "sprag:handler/envelope": { payload: () => undefined, getMetadata },
  "sprag:handler/log": {
    /** @type {(level: import("./index.js").LogLine["level"], text: string) => unknown} */
    write: (level, text) => Run.active()?.logs.push({ level, text }) ?? console[level](text),
  },
  "sprag:handler/outgoing": outgoing,
  "sprag:handler/sql": {
    query: runStatement,
    execute: (/** @type {SqlArguments} */ ...call) => runStatement(...call).count,
  },
  "sprag:handler/state": state,
  "wasi:http/outgoing-handler": { handle: http.handle },
  "wasi:http/types": http.types,
};
