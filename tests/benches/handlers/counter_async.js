import { handler, reply } from "./sprag/index.js";
import * as state from "./sprag/state.js";

export const { describe, handle } = handler({
  async Work(message) {
    const count = (state.getJson(message.sessionId) ?? 0) + message.json().amount;
    state.setJson(message.sessionId, count);
    if (message.replyTo) reply({ eventType: "Count", json: count });
  },
});
