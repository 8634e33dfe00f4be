// The workflow of ../handlers/provider_workflow.js, for Restate and DBOS.

/**
 * @typedef {{ url: string, steps: number, parallel: boolean }} ProviderJob
 * @typedef {(name: string, code: () => Promise<number>) => Promise<number>} Step
 */

/** @type {(url: string) => Promise<number>} */
async function post(url) {
  const response = await fetch(url, { method: "POST", body: "{}" });
  return (await response.json()).amount;
}

/** @type {(job: ProviderJob, step: Step, join: (steps: Promise<number>[]) => Promise<number[]>) => Promise<number>} */
export async function runProviderSteps({ url, steps, parallel }, step, join) {
  /** @type {any[]} */
  const amounts = [];
  for (let index = 0; index < steps; index += 1) {
    const amount = step(`post ${index}`, () => post(url));
    amounts.push(parallel ? amount : await amount);
  }
  return (parallel ? await join(amounts) : amounts).reduce((total, amount) => total + amount);
}
