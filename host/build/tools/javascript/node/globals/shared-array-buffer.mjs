// Lets code evaluate `value instanceof SharedArrayBuffer`. Creating one still fails.

import { unsupported } from "../unsupported.mjs";
import { defineHidden } from "./hidden.mjs";

const SharedArrayBuffer = unsupported("SharedArrayBuffer");

defineHidden("SharedArrayBuffer", () => SharedArrayBuffer);
