import { results } from "./cases.js";
import { handler, publish } from "./sprag/index.js";

/** What date libraries do with an error. */
function orNaN(read) {
  try {
    return read();
  } catch {
    return NaN;
  }
}

const report = (body) => publish({ entity: "reports", eventType: "Report", body });

export const { describe, handle } = handler({
  Compare(message) {
    report(results(...message.json()).join("\n"));
  },
  async Amount(message) {
    const locale = await message.json();
    report(String(orNaN(() => (1234.5).toLocaleString(locale))));
  },
});
