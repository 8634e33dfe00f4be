import * as config from "./sprag/config.js";
import { handler } from "./sprag/index.js";
import * as state from "./sprag/state.js";

export const { describe, handle } = handler({
  async Work(message) {
    const response = await fetch(config.get("url"));
    if (!response.ok) throw new Error(`the request failed with HTTP status ${response.status}`);
    const { status } = await response.json();
    if (status !== "ok") throw new Error(`unexpected status ${status}`);
    state.setJson(message.sessionId, (state.getJson(message.sessionId) ?? 0) + message.json().amount);
  },
});
