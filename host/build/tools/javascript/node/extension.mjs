// Gives handlers Node's modules and globals. Everything here is bundled only if the handler's code refers to it.

import { modulesPlugin } from "./modules-plugin.mjs";
import { globalsPlugin, neededGlobals } from "./globals-plugin.mjs";
import { placeholdersPlugin } from "./placeholders-plugin.mjs";

export const node = { plugins: [modulesPlugin, placeholdersPlugin, globalsPlugin], polyfills: neededGlobals };
