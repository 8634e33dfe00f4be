// The handler of node.rs. `Compare` publishes the results of same.mjs; any other event type names a case below.

import { createCipheriv, createPublicKey } from "node:crypto";
import { readFileSync } from "fs";
import { readFile } from "node:fs/promises";
import https from "node:https";
import { env } from "node:process";
import { Worker } from "node:worker_threads";

import library from "library";
import selected from "selected";

import { results } from "./same.mjs";
import { handler, publish } from "./sprag/index.js";

const agent = new https.Agent({ keepAlive: true });
class Pool extends Worker {}

const cases = {
  Compare: async () => (await results()).join("\n"),
  ReadFile: () => readFileSync("a"),
  ReadFileLater: () => readFile("a"),
  Request: () => https.request({ host: "127.0.0.1", agent }),
  Thread: () => new Pool(),
  Cipher: () => createCipheriv("aes-256-gcm"),
  PublicKeyType: () => createPublicKey("-----BEGIN PUBLIC KEY-----").type,
  PublicKeyUse: () => createPublicKey("-----BEGIN PUBLIC KEY-----").export(),
  GenerateKey: () => crypto.subtle.generateKey("AES-GCM"),
  ImportKey: () => crypto.subtle.importKey("raw", new Uint8Array(1), "PBKDF2", false, ["deriveBits"]),
  WebAssembly: () => WebAssembly.compile(),
  Variable: () => process.env.API_URL ?? "default",
  ImportedVariable: () => env.API_URL ?? "default",
  Mode: () => process.env.NODE_ENV,
  Tick: () => process.nextTick(() => JSON.parse("{")),
  Library: () => JSON.stringify(library.probe()),
  Selected: () => selected,
  Driver: library.loadDriver,
};

export const { describe, handle } = handler({
  async "*"({ eventType }) {
    publish({ entity: "results", eventType, body: `${await cases[eventType]()}` });
  },
});
