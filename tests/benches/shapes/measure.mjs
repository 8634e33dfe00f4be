// The timing of the baselines that run in Node.js. `measure_node` in workload.py reads its output.

import { setTimeout } from "node:timers/promises";

const PROBE_GAP_MS = 20;

/**
 * Times `drain`, which processes `total` messages, and then single messages on the idle process. Prints the results as
 * JSON and exits.
 *
 * @param {{ total: number, probes: number, drain(): Promise<unknown>, probe(index: number): Promise<unknown> }} load
 */
export async function measure({ total, probes, drain, probe }) {
  const drainStarted = performance.now();
  await drain();
  const rate = (1000 * total) / (performance.now() - drainStarted);
  const times = [];
  for (let index = 0; index <= probes; index += 1) {
    await setTimeout(PROBE_GAP_MS);
    const started = performance.now();
    await probe(index);
    times.push(performance.now() - started);
  }
  console.log(JSON.stringify({ rate, times: times.slice(1), peak_mib: process.resourceUsage().maxRSS / 1024 }));
  process.exit(0);
}
