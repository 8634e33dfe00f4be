import * as config from "./sprag/config.js";
import * as http from "./sprag/http.js";
import { handler } from "./sprag/index.js";
import * as state from "./sprag/state.js";

export const { describe, handle } = handler({
  Work(message) {
    const { status } = http.get(config.get("url")).success().json();
    if (status !== "ok") throw new Error(`unexpected status ${status}`);
    state.setJson(message.sessionId, (state.getJson(message.sessionId) ?? 0) + message.json().amount);
  },
});
