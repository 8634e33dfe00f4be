// node fetch.mjs URL CONCURRENCY TOTAL PROBES: the baseline for outgoing requests. `fetch` keeps its connections alive.

import { measure } from "./measure.mjs";

const url = process.argv[2];
const [concurrency, total, probes] = process.argv.slice(3).map(Number);
let started = 0;

async function get() {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`${url} responded with status ${response.status}`);
  await response.json();
}

async function work() {
  while (started++ < total) await get();
}

await measure({ total, probes, drain: () => Promise.all(Array.from({ length: concurrency }, work)), probe: get });
