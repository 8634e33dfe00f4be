// An agent that answers a refund request. The model can propose a refund, but only a person can approve it.

import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { generateText, tool } from "ai";
import * as z from "zod";

import { durableModel } from "./durable-model.js";
import * as config from "./sprag/config.js";
import * as http from "./sprag/http.js";
import { failed, handler, reply, type Message } from "./sprag/index.js";
import { workflow, workflowProgress, type WorkflowContext } from "./sprag/workflow.js";

const DAY = 86_400_000;
const MAX_TURNS = 8;
/** A status can have 64 KiB, so it keeps only the end of a long conversation. */
const MAX_STATUS_LENGTH = 20_000;
const INSTRUCTIONS = `You answer a customer's refund request. First get the order and the policy, in parallel.
Request a refund only if the policy allows it, and never twice. Then tell the customer the outcome.`;

const RefundRequest = z.object({ order: z.string().regex(/^[\w-]+$/), text: z.string() });
const Refund = z.object({ cents: z.number().int().positive(), reason: z.string() });
const NoInput = z.object({});

type Context = WorkflowContext<"RefundDecided">;
type Status = { text: string; proposals: (z.infer<typeof Refund> & { approval: number })[] };

export const { describe, handle } = handler({
  RefundRequested: workflow({ receives: ["RefundDecided"] }, answerRequest),
  RefundStatus() {
    reply({ eventType: "RefundStatus", json: readStatus() });
  },
});

async function answerRequest(w: Context, message: Message) {
  const request = RefundRequest.parse(message.json());
  const status: Status = { text: "", proposals: [] };
  const provider = createOpenAICompatible({
    name: "model",
    baseURL: setting("model_url"),
    apiKey: setting("model_key"),
  });
  const result = await generateText({
    model: durableModel(w, provider(setting("model")), {
      maxAttempts: 5,
      onText(text) {
        status.text = `${status.text}${text}\n`.slice(-MAX_STATUS_LENGTH);
        w.setStatus(status);
      },
    }),
    system: INSTRUCTIONS,
    prompt: request.text,
    tools: createTools(w, request.order, status),
    stopWhen({ steps }) {
      if (steps.length >= MAX_TURNS) throw failed("too-many-turns", `the model has no answer after ${MAX_TURNS} turns`);
      return false;
    },
  });
  return { answer: result.text };
}

/** The order is not an input of the tools, so the customer's text cannot direct them to another order. */
function createTools(w: Context, order: string, status: Status) {
  const shop = setting("shop_url");
  const get = (path: string) => http.get(`${shop}${path}`).success().json();
  let approvals = 0;

  async function isApproved(refund: z.infer<typeof Refund>) {
    const approval = ++approvals;
    status.proposals.push({ approval, ...refund });
    w.setStatus(status);
    // The key keeps the decisions on two open proposals apart.
    const decision = await w.receive("RefundDecided", { key: { approval }, timeout: 3 * DAY });
    status.proposals = status.proposals.filter((proposal) => proposal.approval !== approval);
    w.setStatus(status);
    return decision?.json<{ approved: unknown }>().approved === true;
  }

  return {
    getOrder: tool({
      description: "Get the customer's order",
      inputSchema: NoInput,
      execute: () => w.step("get order", () => get(`/orders/${order}`)),
    }),
    getPolicy: tool({
      description: "Get the shop's refund policy",
      inputSchema: NoInput,
      execute: () => w.step("get policy", () => get("/policy")),
    }),
    refund: tool({
      description: "Refund an amount, if an employee approves it",
      inputSchema: Refund,
      async execute(refund) {
        if (!(await isApproved(refund))) return { approved: false };
        const json = { order, ...refund };
        const pay = (key: string) => http.post(`${shop}/refunds`, { headers: { "Idempotency-Key": key }, json });
        return w.step("refund", (key) => pay(key).success().json(), { cancellable: false });
      },
    }),
  };
}

/** The text of the finished model calls, followed by the uncommitted text of a running one. */
function readStatus() {
  const progress = workflowProgress<Status>("RefundRequested");
  if (!progress) return null;
  const { phase, status, uncommitted, error } = progress;
  const draft = uncommitted.find(({ step }) => step === "model")?.value ?? "";
  return { phase, text: (status?.text ?? "") + draft, proposals: status?.proposals ?? [], error };
}

function setting(name: string): string {
  const value = config.get(name);
  if (value === undefined) throw failed("missing-setting", `set config.${name} under [handler.refunds] in sprag.toml`);
  return value;
}
