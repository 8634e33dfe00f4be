// node driver.mjs ENTRY ENGINE [prelude]: writes snapshot.wasm and inputs.txt for a JavaScript or TypeScript handler.

import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';

import { bundle } from './bundle.mjs';
import { snapshotHandler } from './top-level/evaluate.mjs';

const [entry, engine, ...flags] = process.argv.slice(2);
const sourcePath = join(process.cwd(), 'bundle.js');

try {
  const [inputs, withSourceLines] = await bundle(entry, sourcePath, flags.includes('prelude'));
  await writeFile('inputs.txt', inputs.join('\n'));
  await snapshotHandler(engine, withSourceLines);
} catch (error) {
  console.error(error.message ?? error);
  process.exit(1);
}
