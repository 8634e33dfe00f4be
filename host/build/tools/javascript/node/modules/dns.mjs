// Lookups fail through their callbacks. Packages such as Nodemailer start them from other callbacks, where an exception
// would never reach the handler.

import { withCallback } from "../bytes.mjs";
import { unsupported } from "../unsupported.mjs";

const failing = (/** @type {string} */ name) => withCallback(unsupported(`node:dns.${name}`));
const queries = { resolve: failing("resolve"), resolve4: failing("resolve4"), resolve6: failing("resolve6") };

class Resolver {
  cancel() {}
}

Object.assign(Resolver.prototype, queries);

export default { ...queries, lookup: failing("lookup"), Resolver };
