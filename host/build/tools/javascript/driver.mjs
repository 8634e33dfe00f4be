// node driver.mjs ENTRY ENGINE SDK edition=YEAR [prelude]
// Writes a handler's snapshot.wasm, inputs.txt and initialization.txt.
// SDK is the directory of the handler's SDK, or empty if the build does not know it.

import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';

import { bundle } from './bundle.mjs';
import { snapshotHandler } from './top-level/evaluate.mjs';

const [entry, engine, sdk, ...flags] = process.argv.slice(2);
const withPrelude = flags.includes('prelude');
const edition = Number(flags.find((flag) => flag.startsWith('edition='))?.split('=')[1]);
const sourcePath = join(process.cwd(), 'bundle.js');

try {
  const [inputs, withSourceLines] = await bundle(entry, sourcePath, sdk, withPrelude, edition);
  await writeFile('inputs.txt', inputs.join('\n'));
  await writeFile('initialization.txt', await snapshotHandler(engine, withSourceLines, withPrelude));
} catch (error) {
  console.error(error.message ?? error);
  process.exit(1);
}
