// Prints the names of the cases, and then runs each case that standard input names.

import { createInterface } from "node:readline";

import { cases } from "./suite.mjs";

const print = (value) => console.log(`result: ${JSON.stringify(value ?? null)}`);

print(Object.keys(cases));
for await (const name of createInterface({ input: process.stdin })) {
  const timer = setTimeout(() => {
    throw new Error(`${name} hangs`);
  }, 120_000);
  print(await cases[name]());
  clearTimeout(timer);
}
