// Unit tests must give a handler the files that `sprag build` bundles: SPRAG=BINARY node packages.test.mjs

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";

const pkg = (name, manifest, files) =>
  Object.entries({ "package.json": JSON.stringify(manifest), ...files }).map(([file, text]) => [
    `node_modules/${name}/${file}`,
    text,
  ]);

const FILES = [
  ...pkg(
    "conditions",
    { exports: { node: "./node.js", worker: "./worker.js" } },
    {
      "node.js": "exports.build = 'node';",
      "worker.js": "export const build = 'worker'; export class Refused extends Error {}",
    },
  ),
  ...pkg(
    "mapped",
    { main: "index.js", browser: { "./node.js": "./web.js", net: false } },
    {
      "index.js": "module.exports = [require('./node'), typeof require('net').connect, require('conditions').build];",
      "node.js": "module.exports = 'node';",
      "web.js": "module.exports = 'web';",
    },
  ),
  ...pkg(
    "fields",
    { main: "main.js", module: "module.js" },
    { "module.js": "export default typeof process === 'undefined' && 'module';" },
  ),
  ...pkg(
    "tool",
    { main: "index.js", browser: "absent.js" },
    { "index.js": "exports.tool = require('conditions').build;" },
  ),
  ["shared/package.json", '{ "name": "shared", "main": "src/index.ts" }'],
  ["shared/src/index.ts", "export * from './kind';"],
  ["shared/src/kind.ts", "export enum Kind { Order = 'order' }"],
  ["app/tsconfig.json", '{ "compilerOptions": { "paths": { "@/*": ["./lib/*"] } } }'],
  ["app/lib/rates.json", '{ "vat": 19 }'],
  ["app/support/paths.js", "export const location = import.meta.url; export { tool } from 'tool';"],
];

const HANDLER = `
  import { build, Refused } from "conditions";
  import fields from "fields";
  import mapped from "mapped";
  import { Kind } from "shared";
  import rates from "@/rates";
  import { discard, handler } from "./sprag/index.js";
  export const error = new Refused();
  export const { describe, handle } = handler({ Event: () => discard([build, fields, mapped, Kind.Order, rates.vat].join()) });`;

const TEST = `import assert from "node:assert/strict";
  import { Refused } from "conditions";
  import * as handler from "./handler.js";
  import { TestHost } from "./sprag/testing/index.js";
  import { location, tool } from "./support/paths.js";
  assert.match(new Error().stack, /handler\\.test\\.[jt]s:6:/);
  assert.equal((await new TestHost(handler).deliver("Event")).reason, "worker,module,web,undefined,worker,order,19");
  assert.deepEqual([tool, handler.error instanceof Refused], ["node", true]);
  assert.equal(location, new URL("support/paths.js", import.meta.url).href);`;

for (const [language, suffix] of Object.entries({ javascript: "js", typescript: "ts" })) {
  test(`a ${language} project in a workspace`, (t) => {
    const cwd = mkdtempSync(join(tmpdir(), "sprag-"));
    t.after(() => rmSync(cwd, { recursive: true }));
    execFileSync(process.env.SPRAG, ["new", "app", "--lang", language], { cwd, stdio: "pipe" });
    for (const [file, text] of [...FILES, [`app/handler.${suffix}`, HANDLER], [`app/handler.test.${suffix}`, TEST]]) {
      mkdirSync(dirname(join(cwd, file)), { recursive: true });
      writeFileSync(join(cwd, file), text);
    }
    symlinkSync("../shared", join(cwd, "node_modules/shared"));
    execFileSync("npm", ["test", "--silent"], { cwd: join(cwd, "app"), stdio: "inherit" });
  });
}
