// Prepares a copy of this package for release: node embed-thread.mjs COPY. The copy needs its dependencies installed.
//
// A thread starts from a file, which an application's bundler would leave behind. So the released package has the
// thread's code, with `ws`, as a string, and has no dependencies.

import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join, resolve } from "node:path";

if (process.argv.length !== 3) throw new Error("usage: node embed-thread.mjs COPY");
const copy = resolve(process.argv[2]);
const require = createRequire(join(copy, "package.json"));

const { outputFiles } = require("esbuild").buildSync({
  absWorkingDir: copy,
  entryPoints: ["service/thread/main.js"],
  bundle: true,
  platform: "node",
  target: "node20",
  write: false,
  // The native add-ons that `ws` can use.
  external: ["bufferutil", "utf-8-validate"],
  define: { "process.env.WS_NO_BUFFER_UTIL": "true", "process.env.WS_NO_UTF_8_VALIDATE": "true" },
});

const wsManifest = require.resolve("ws/package.json");
const ws = require(wsManifest);
const licence = readFileSync(join(dirname(wsManifest), "LICENSE"), "utf8");
const notice = `service/thread-entry.js contains ws ${ws.version} (${ws.license}), ${ws.homepage}\n\n${licence}`;
writeFileSync(join(copy, "THIRD-PARTY-NOTICES"), notice);
// Bundlers keep a comment that begins with an exclamation mark.
const entry = `/*! ${notice}*/\nexport const THREAD_ENTRY = ${JSON.stringify(outputFiles[0].text)};\n`;
writeFileSync(join(copy, "service/thread-entry.js"), entry);
rmSync(join(copy, "service/thread"), { recursive: true });

const manifest = { ...require("./package.json"), dependencies: undefined, devDependencies: undefined };
writeFileSync(join(copy, "package.json"), `${JSON.stringify(manifest, null, 2)}\n`);
