import { handler, reply } from "./sprag/index.js";
import { workflow } from "./sprag/workflow.js";

/** @type {(url: string) => Promise<number>} */
async function post(url) {
  const response = await fetch(url, { method: "POST", body: "{}" });
  return (await response.json()).amount;
}

export const { describe, handle } = handler({
  Work: workflow(async (w, message) => {
    const { shape, width, url, id } = message.json();
    /** @type {Record<string, (index: number) => Promise<number>>} */
    const branches = {
      empty: (index) => w.step(`add ${index}`, () => 1),
      request: (index) => w.step(`post ${index}`, () => post(url)),
      chain: async (index) => {
        const amount = await w.step(`read ${index}`, () => 1);
        return w.step(`add ${index}`, () => amount);
      },
      call: (index) => w.call("q", { type: "Child", session: `${id}-${index}` }),
    };
    const amounts = await Promise.all(Array.from({ length: width }, (_, index) => branches[shape](index)));
    return amounts.reduce((total, amount) => total + amount);
  }),
  Child: () => reply({ eventType: "Amount", json: 1 }),
});
