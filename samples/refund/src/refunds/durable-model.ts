// AI SDK middleware that runs each model call as a workflow step.

import { APICallError, simulateStreamingMiddleware, wrapLanguageModel, type LanguageModelMiddleware } from "ai";

import { failed, transient } from "./sprag/index.js";
import type { StepOptions, WorkflowContext } from "./sprag/workflow.js";

type Model = ReturnType<typeof wrapLanguageModel>;
type Stream = Awaited<ReturnType<Model["doStream"]>>["stream"];
type Result = Awaited<ReturnType<Model["doGenerate"]>>;
type Block = Extract<Result["content"][number], { type: "text" | "reasoning" }>;

interface Options extends StepOptions {
  /** Gets the text of each finished call, before its tools run. A replay calls it too. */
  onText?: (text: string) => void;
}

/** A report can have 64 KiB, and a character takes up to 3 bytes. The rest of a text appears with its commit. */
const MAX_REPORT_LENGTH = 20_000;
const REPORT_INTERVAL_MS = 50;

/**
 * Wraps a model for `generateText` or `streamText`. Each call streams in a step named `model`, which reports the text
 * so far as its progress, and records only the complete response.
 */
export function durableModel(w: WorkflowContext<never>, model: Model, { onText, ...options }: Options = {}): Model {
  const steps: LanguageModelMiddleware = {
    specificationVersion: "v3",
    async wrapGenerate({ doStream }) {
      async function call() {
        try {
          return await collect((await doStream()).stream, (text) => w.reportProgress(text));
        } catch (error) {
          throw classify(error);
        }
      }
      const result = (await w.step<unknown>("model", call, options)) as Result;
      const text = result.content.map((part) => (part.type === "text" ? part.text : "")).join("");
      if (text) onText?.(text);
      return result;
    },
  };
  return wrapLanguageModel({ model, middleware: [simulateStreamingMiddleware(), steps] });
}

/** Joins a stream's parts. The result is plain JSON, because a `Date` would return from the journal as a string. */
async function collect(stream: Stream, report: (text: string) => void): Promise<Result> {
  const result: Pick<Result, "content" | "warnings" | "response"> = { content: [], warnings: [] };
  const blocks = new Map<string, Block>();
  let text = "";
  let nextReport = 0;
  let finish;

  const reader = stream.getReader();
  for (let next = await reader.read(); !next.done; next = await reader.read()) {
    const part = next.value;
    switch (part.type) {
      case "text-start":
      case "reasoning-start": {
        const type = part.type === "text-start" ? "text" : "reasoning";
        const block: Block = { type, text: "", providerMetadata: part.providerMetadata };
        blocks.set(`${type}/${part.id}`, block);
        result.content.push(block);
        break;
      }
      case "text-delta":
      case "text-end":
      case "reasoning-delta":
      case "reasoning-end": {
        const block = blocks.get(`${part.type.split("-")[0]}/${part.id}`);
        if (!block) throw new Error(`the model sent ${part.type} for a block that has not started`);
        if ("delta" in part) block.text += part.delta;
        block.providerMetadata = part.providerMetadata ?? block.providerMetadata;
        break;
      }
      case "tool-call":
      case "tool-result":
      case "tool-approval-request":
      case "source":
        result.content.push(part);
        break;
      case "file":
        throw failed("model-file", "the model returned a file, which durableModel does not record");
      case "stream-start":
        result.warnings = part.warnings;
        break;
      case "response-metadata":
        result.response = { id: part.id, modelId: part.modelId };
        break;
      case "finish":
        finish = part;
        break;
      case "error":
        throw part.error;
    }
    if (part.type !== "text-delta") continue;
    text += part.delta;
    if (text.length <= MAX_REPORT_LENGTH && Date.now() >= nextReport) {
      report(text);
      nextReport = Date.now() + REPORT_INTERVAL_MS;
    }
  }
  if (!finish) throw new Error("the model's stream ended early");
  return {
    ...result,
    finishReason: finish.finishReason,
    usage: finish.usage,
    providerMetadata: finish.providerMetadata,
  };
}

/** Follows the AI SDK's retry rules. Unlike a step's own, they also stop at the 401 of a wrong key. */
function classify(error: unknown): unknown {
  if (!APICallError.isInstance(error) || !error.statusCode || error.statusCode < 400) return error;
  const text = `the model's API responded with ${error.statusCode}: ${error.message}`;
  if (!error.isRetryable) return failed("model-refused", text);
  const seconds = Number(error.responseHeaders?.["retry-after"]);
  return transient(text, seconds > 0 ? { retryAfter: Math.ceil(seconds * 1000) } : {});
}
