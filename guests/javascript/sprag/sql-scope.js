// Marks the start and the end of a run's or a step's SQL transaction, for the `pg` driver.

/** @typedef {{ driver?: import("./pg/driver.js").Driver }} SqlScope */

/** @type {{ sqlScope?: SqlScope }} */
const component = { sqlScope: undefined };

/** @type {(() => typeof component) | undefined} Runs of test hosts can overlap, so each has its own scope. */
const findRun = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.findRun;

export const currentSqlScope = () => (findRun?.() ?? component).sqlScope;

/** Precedes each message, change of a timer and write to state, which a transaction's rollback can drop. */
export function announceEffect() {
  (findRun?.() ?? component).sqlScope?.driver?.noteEffect();
}

export function beginSqlScope() {
  (findRun?.() ?? component).sqlScope = {};
}

/**
 * Returns an error if the transaction must not commit.
 * @type {(hasFailed?: boolean) => Error | undefined}
 */
export function endSqlScope(hasFailed = false) {
  const owner = findRun?.() ?? component;
  const driver = owner.sqlScope?.driver;
  owner.sqlScope = undefined;
  return driver?.finish(hasFailed);
}
