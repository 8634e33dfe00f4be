import { handler, log } from "./sprag/index.js";
import { workflow } from "./sprag/workflow.js";

async function download(url) {
  return (await (await fetch(url)).arrayBuffer()).byteLength;
}

export const { describe, handle } = handler({
  async Export(message) {
    const { mebibytes, url } = message.json();
    const file = new Uint8Array(mebibytes << 20).fill(1);
    await download(url);
    log.debug(`exported ${file.length} bytes`);
  },
  async Fetch(message) {
    await download(message.json().url);
  },
  Download: workflow({}, async (w, message) => {
    const { url } = message.json();
    await w.step("download", () => download(url));
  }),
});
