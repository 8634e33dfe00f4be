/**
 * A list without duplicates. `add` returns the index of a JSON value.
 * @type {() => { values: any[], add(value: unknown): number }}
 */
export function createTable() {
  /** @type {unknown[]} */
  const values = [];
  const indexes = new Map();
  return {
    values,
    add(value) {
      const key = JSON.stringify(value);
      if (!indexes.has(key)) indexes.set(key, values.push(value) - 1);
      return indexes.get(key);
    },
  };
}

/**
 * Every object that takes one of the listed values for each key.
 * @type {(choices: Record<string, unknown[]>) => any[]}
 */
export function combinations(choices) {
  return Object.entries(choices).reduce(
    (objects, [key, values]) => objects.flatMap((object) => values.map((value) => ({ ...object, [key]: value }))),
    [{}],
  );
}

/**
 * The digits from 0 to 9 of a numbering system.
 * @type {(numberingSystem: string) => string[]}
 */
export function digitsOf(numberingSystem) {
  const formatter = new Intl.NumberFormat("en", { numberingSystem });
  return Array.from({ length: 10 }, (_, digit) => formatter.format(digit));
}

/** @type {() => string[]} */
export function letterPairs() {
  const letters = [..."ABCDEFGHIJKLMNOPQRSTUVWXYZ"];
  return letters.flatMap((first) => letters.map((second) => first + second));
}
