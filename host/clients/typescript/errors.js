/** @import { CallReference, ErrorDetails, Failure, PendingStatus } from "./index.js" */

export class SpragError extends Error {
  name = "SpragError";

  /** @param {string} message @param {ErrorDetails} details */
  constructor(message, { httpStatus, code, messageIds = [], cause } = {}) {
    super(message, cause === undefined ? {} : { cause });
    this.httpStatus = httpStatus;
    this.code = code;
    this.messageIds = messageIds;
    this.messageId = messageIds[0];
  }
}

export class OutcomeUnknown extends SpragError {
  name = "OutcomeUnknown";
}

export class CallFailed extends SpragError {
  name = "CallFailed";

  /** @param {Failure} failure @param {ErrorDetails} [details] */
  constructor({ kind, text, outcome }, details) {
    super(`${kind}: ${text}`, details);
    this.kind = kind;
    this.text = text;
    this.outcome = outcome;
  }
}

export class CallPending extends SpragError {
  name = "CallPending";

  /** @param {PendingStatus} status @param {CallReference} call */
  constructor(status, { entity, messageId, endpoint, request }) {
    super(`call ${messageId} is stored and has no answer yet (${status})`, {
      httpStatus: 202,
      messageIds: [messageId],
    });
    this.status = status;
    this.entity = entity;
    this.endpoint = endpoint;
    this.request = request;
  }
}
