// The `pg` driver's transactions in edition 2026, which can overlap.

import { Journal } from "./journal.js";
import { Turns } from "./turns.js";

export default { Journal, Turns };
