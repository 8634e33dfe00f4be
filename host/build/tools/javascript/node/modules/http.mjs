// For node:http and node:https. Packages create an agent while they load; only a request would use it, and that fails.

/**
 * @this {{ options?: object }}
 * @param {object} [options]
 */
function Agent(options = {}) {
  if (this) this.options = options;
}

export default { Agent };
