// Loads the frozen code of edition 2026, unless the project has a later edition.

import { existsSync } from "node:fs";

import { findEdition } from "./edition.js";

export const loadsEdition2026 = findEdition() < 2027 && existsSync(new URL("../edition2026", import.meta.url));

export const edition2026 = loadsEdition2026 ? await import("../edition2026/testing/index.js") : undefined;
