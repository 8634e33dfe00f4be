// node ask.mjs TEXT: requests a refund of the order o-17, prints the model's text as it arrives, and asks for approval.

import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";

// Outside this repository, install the package and import from "@sprag/client".
import { Sprag } from "../../host/clients/typescript/index.js";

/**
 * @typedef {{ approval: number, cents: number, reason: string }} Proposal
 *
 * @typedef {object} Status The reply to `RefundStatus`.
 * @property {string} phase
 * @property {string} text
 * @property {Proposal[]} proposals
 * @property {{ kind: string, text: string }} [error]
 */

const { SPRAG_URL: url = "http://127.0.0.1:8080", REFUNDS_TOKEN: token } = process.env;
if (!token) throw new Error("set REFUNDS_TOKEN to the output of `sprag token create ask --role app --entity refunds`");
const sprag = new Sprag({ url, token });
const session = randomUUID();
const terminal = createInterface({ input: process.stdin });
const answers = terminal[Symbol.asyncIterator]();
const decided = new Set();
let printed = "";

/** @param {string} text */
function print(text) {
  // A repeated model call starts its text again, and may word it differently.
  if (printed.startsWith(text)) return;
  process.stdout.write(text.startsWith(printed) ? text.slice(printed.length) : `\n[repeated]\n${text}`);
  printed = text;
}

/** @param {Proposal} proposal */
async function decide({ approval, cents, reason }) {
  if (decided.has(approval)) return;
  decided.add(approval);
  process.stdout.write(`Refund ${(cents / 100).toFixed(2)} (${reason})? [y/n] `);
  const approved = (await answers.next()).value === "y";
  await sprag.signalWorkflow("refunds", { type: "RefundDecided", session, body: { approval, approved } });
}

const body = { order: "o-17", text: process.argv[2] ?? "My lamp arrived broken." };
await sprag.startWorkflow("refunds", { type: "RefundRequested", session, id: session, body });
for await (const reply of sprag.watch("refunds", { type: "RefundStatus", session })) {
  const status = /** @type {Status | null} */ (reply);
  if (!status) continue;
  print(status.text);
  if (status.phase === "completed") break;
  if (status.phase !== "running") {
    console.error(status.error ? `${status.error.kind}: ${status.error.text}` : status.phase);
    process.exitCode = 1;
    break;
  }
  for (const proposal of status.proposals) await decide(proposal);
}
terminal.close();
