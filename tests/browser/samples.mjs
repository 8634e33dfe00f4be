// Runs the Node.js servers of the samples next to a test's host.

import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";

// Precedes a sample's configuration, so that its host takes only free ports.
export const LISTENERS = `
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"
applications = "127.0.0.1:0"
`;

// Starts a server that prints its address when it listens.
export async function startServer(file, environment) {
  const env = { ...process.env, ...environment };
  const server = spawn("node", [file], { env, stdio: ["ignore", "pipe", "inherit"] });
  const line = await new Promise((resolve, reject) => {
    createInterface(server.stdout).once("line", resolve);
    server.once("error", reject);
    server.once("exit", (code) => reject(new Error(`${file} exited with ${code} before it listened`)));
  });
  return { address: line.slice(line.indexOf("http://")), stop: () => server.kill() };
}

// The environment of a storefront's backend, with a new application token in `tokenVariable`.
export function storefrontEnvironment(host, tokenVariable) {
  const { applications } = JSON.parse(readFileSync(join(host.folder, ".sprag/host.json"), "utf8"));
  const token = host.sprag("token", "create", "storefront", "--role", "app", "--entity", "orders").stdout.trim();
  return { SPRAG_URL: applications, [tokenVariable]: token, PORT: "0" };
}
