// One process builds a handler again after each edit. What a module learns during a build must not reach the next.

/** @type {(() => void)[]} */
const resets = [];

/** @param {() => void} reset Runs before each build. */
export const beforeEachBuild = (reset) => void resets.push(reset);

/** @type {<Key, Value>() => Map<Key, Value>} A map that is empty at the start of each build. */
export function mapPerBuild() {
  const map = new Map();
  beforeEachBuild(() => map.clear());
  return map;
}

export function resetBuildState() {
  for (const reset of resets) reset();
}
