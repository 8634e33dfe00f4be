// node driver.mjs ENTRY WIT WORLD OUT [http] [prelude]: makes a component of a JavaScript or TypeScript handler.

import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';

import { componentize } from '@bytecodealliance/componentize-js';

import { bundle } from './bundle.mjs';

const [entry, witPath, worldName, out, ...flags] = process.argv.slice(2);
const sourcePath = join(process.cwd(), 'bundle.js');

try {
  const inputs = await bundle(entry, sourcePath, flags.includes('prelude'));
  await writeFile('inputs.txt', inputs.join('\n'));
  // Clocks, random numbers and console.log go through the host, and `fetch` where the world has requests over HTTP. Nothing else of a browser is there.
  const { component } = await componentize({
    sourcePath,
    witPath,
    worldName,
    disableFeatures: flags.includes('http') ? ['fetch-event'] : ['http', 'fetch-event'],
  });
  await writeFile(out, component);
} catch (error) {
  console.error(error.message ?? error);
  process.exit(1);
}
