// Gives handlers Node's modules and globals. Except for `WebSocket`, each is bundled only if the code refers to it.

import { modulesPlugin } from "./modules-plugin.mjs";
import { globalsPlugin, neededGlobals } from "./globals-plugin.mjs";
import { placeholdersPlugin } from "./placeholders-plugin.mjs";

/** @type {(code: string) => string[]} */
function polyfills(code) {
  const usesCiphers = code.includes("sprag-node:crypto") && /(?<!")\bcreate(C|Dec)ipheriv\b/.test(code);
  return ["./node/globals/web-socket.mjs", ...neededGlobals(code), ...(usesCiphers ? ["./node/ciphers.mjs"] : [])];
}

export const node = { plugins: [modulesPlugin, placeholdersPlugin, globalsPlugin], polyfills };
