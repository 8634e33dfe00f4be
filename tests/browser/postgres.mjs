// A PostgreSQL server in a temporary folder.

import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { until } from "./host.mjs";

const DEBIAN = "/usr/lib/postgresql";
// PostgreSQL refuses to run as root.
const AS_USER = process.getuid() === 0 ? ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] : [];

// Debian keeps the server's programs out of the PATH.
function program(name) {
  return existsSync(DEBIAN) ? join(DEBIAN, readdirSync(DEBIAN).sort().at(-1), "bin", name) : name;
}

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

export async function startPostgres() {
  const cwd = mkdtempSync(join(tmpdir(), "sprag-postgres-"));
  if (AS_USER.length > 0) execFileSync("chown", ["postgres", cwd]);
  const command = (name, ...options) => {
    const [first, ...rest] = [...AS_USER, program(name), ...options];
    return [first, rest];
  };
  const options = ["--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-sync"];
  execFileSync(...command("initdb", ...options, "data"), { cwd });
  const port = await freePort();
  const address = ["-h", "127.0.0.1", "-p", String(port)];
  const server = spawn(...command("postgres", "-D", "data", "-k", "", "--fsync=off", ...address), {
    cwd,
    stdio: "ignore",
  });
  const exited = once(server, "exit");
  await until("PostgreSQL is ready", () => spawnSync(program("pg_isready"), address).status === 0);
  const stop = async () => {
    server.kill("SIGQUIT");
    await exited;
    rmSync(cwd, { recursive: true, force: true });
  };
  return { url: `postgres://postgres@127.0.0.1:${port}/postgres?sslmode=disable`, stop };
}
