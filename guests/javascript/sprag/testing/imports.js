// The host's interfaces, by the names under which the SDK imports them.

import { toJson } from "../arguments.js";
import { classify } from "./error-classes.js";
import * as http from "./http.js";
import * as marks from "./marks.js";
import * as outgoing from "./outgoing.js";
import { Run } from "./run.js";
import * as sql from "./sql.js";
import * as state from "./state.js";
import { byKeyBytes, toProperties } from "./values.js";
import * as wasiHttp from "./wasi-http.js";
import { workflowImport } from "./workflow-instance.js";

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

/** @type {(guard: () => void, members: Record<string, Function>) => Record<string, Function>} */
function withGuard(guard, members) {
  const guarded = Object.entries(members).map(([name, member]) => [
    name,
    (/** @type {unknown[]} */ ...values) => {
      guard();
      return member(...values);
    },
  ]);
  return Object.fromEntries(guarded);
}

/**
 * The functions of an interface that a workflow can use only in a step.
 * @type {(action: string, members: Record<string, Function>) => Record<string, Function>}
 */
function onlyInSteps(action, members) {
  return withGuard(() => Run.current().refuseOutsideStep(action), members);
}

/**
 * The functions that a timer cannot call after the handler has returned.
 * @type {(action: string, members: Record<string, Function>) => Record<string, Function>}
 */
function asEffects(action, members) {
  return withGuard(() => Run.current().refuseInDroppedTimer(action), members);
}

const PUBLISH = "publish a message or change a timer";
const { get, scan, ...stateWrites } = state;

export const imports = {
  "sprag:handler/config": { all: allConfig, get: (/** @type {string} */ key) => new Map(allConfig()).get(key) },
  "sprag:handler/context": {
    endpoint: () => Run.current().options.endpoint ?? "test",
    handler: () => "test",
    attempt: () => Run.current().message.attempt ?? 1,
    deliveryCount: () => Run.current().message.deliveryCount ?? 1,
    remaining: () => 5000n,
    trace,
    /** @type {(name: string, text: string) => void} */
    refuse: (name, text) => Run.active()?.refuse("refused", name, text),
    classify,
  },
  "sprag:handler/envelope": { payload: () => undefined, getMetadata },
  "sprag:handler/http": onlyInSteps(
    "send an HTTP request",
    asEffects("send a request", { send: http.send, stageBody: http.stageBody }),
  ),
  "sprag:handler/log": {
    /** @type {(level: import("./index.js").LogLine["level"], text: string) => unknown} */
    write: (level, text) => Run.active()?.logs.push({ level, text }) ?? console[level](text),
  },
  "sprag:handler/outgoing": { ...onlyInSteps(PUBLISH, asEffects(PUBLISH, outgoing)), ...asEffects("run SQL", marks) },
  "sprag:handler/sql": onlyInSteps("execute SQL", asEffects("run SQL", sql)),
  "sprag:handler/state": onlyInSteps("use state", { get, scan, ...asEffects("write state", stateWrites) }),
  "sprag:handler/workflow": workflowImport,
  "wasi:http/outgoing-handler": onlyInSteps("send an HTTP request", { handle: wasiHttp.handle }),
  "wasi:http/types": wasiHttp.types,
};
