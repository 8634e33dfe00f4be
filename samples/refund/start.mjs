// node start.mjs [ARGUMENT...]: runs the fakes and `sprag dev` with these arguments, and restarts a killed host.

import { spawn } from "node:child_process";
import { once } from "node:events";

import { createFakes } from "./fakes.mjs";

const { SPRAG_BINARY: binary = "sprag", FAKES_PORT: port = "8092" } = process.env;

function startHost() {
  const child = spawn(binary, ["dev", "--amqp", "off", "--administration", "off", ...process.argv.slice(2)], {
    cwd: new URL(".", import.meta.url),
    stdio: "inherit",
  });
  child.on("spawn", () => console.log(`To crash the host, run: kill -9 ${child.pid}`));
  child.on("error", (error) => {
    console.error(`cannot start the host: ${error.message}; put sprag on the PATH, or set SPRAG_BINARY`);
    process.exit(1);
  });
  child.on("exit", (code, signal) => {
    if (signal === "SIGKILL") host = startHost();
    else process.exit(code ?? 1);
  });
  return child;
}

await once(createFakes().listen(Number(port), "127.0.0.1"), "listening");
let host = startHost();
process.on("SIGTERM", () => host.kill());
// The terminal sends Ctrl-C to the host too, which needs the fakes until it has stopped.
process.on("SIGINT", () => {});
