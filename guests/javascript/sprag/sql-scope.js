// Marks the start and the end of a run's or a step's SQL transaction, for the `pg` driver.

/** @typedef {{ driver?: import("./pg/driver.js").Driver }} SqlScope */

/** @type {{ sqlScope?: SqlScope }} */
const component = { sqlScope: undefined };

/** @type {() => typeof component} The runs of several test hosts can overlap, so each has its own scope. */
const findOwner = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.findRun ?? (() => component);

export const currentSqlScope = () => findOwner().sqlScope;

/** Precedes each message, change of a timer and write to state, which a transaction's rollback can drop. */
export function announceEffect() {
  findOwner().sqlScope?.driver?.noteEffect();
}

export function beginSqlScope() {
  findOwner().sqlScope = {};
}

/**
 * Returns an error if the transaction must not commit.
 * @type {(hasFailed?: boolean) => Error | undefined}
 */
export function endSqlScope(hasFailed = false) {
  const owner = findOwner();
  const driver = owner.sqlScope?.driver;
  owner.sqlScope = undefined;
  return driver?.finish(hasFailed);
}
