// One line for each scenario, and an exit code that says whether all went well.

export const connection = process.env.SPRAG_SERVICEBUS;
if (!connection) throw new Error("SPRAG_SERVICEBUS is the connection string");
const only = process.argv[2] ?? "";
const failed = [];
let passed = 0;

export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

// The hang guard, in milliseconds, of a wait for a condition.
export const PATIENCE = 60_000;

export async function until(what, look) {
  const began = Date.now();
  while (!(await look())) {
    if (Date.now() - began > PATIENCE) throw new Error(`waited ${PATIENCE} ms in vain: ${what}`);
    await sleep(50);
  }
}

export async function scenario(name, action) {
  if (!name.includes(only)) return;
  const began = Date.now();
  const seconds = () => `(${((Date.now() - began) / 1000).toFixed(2)} s)`;
  // Longer than PATIENCE, so that a wait can first report its condition.
  const guard = setTimeout(() => {
    console.log(`FAIL "${name}" hangs`);
    process.exit(1);
  }, 2 * PATIENCE);
  try {
    const said = await action();
    passed += 1;
    console.log(`ok   ${name} ${seconds()}${said === undefined ? "" : ` ${said}`}`);
  } catch (error) {
    failed.push(name);
    console.log(`FAIL ${name} ${seconds()}: ${error.stack}`);
  } finally {
    clearTimeout(guard);
  }
}

// The error of an action that has to fail, with this code.
export async function fails(code, action) {
  try {
    await action();
  } catch (error) {
    if (error.code === code) return error;
    throw new Error(`code ${code} was expected`, { cause: error });
  }
  throw new Error(`code ${code} was expected, and nothing failed`);
}

export function end() {
  console.log(`${passed} passed, ${failed.length} failed`, ...failed);
  process.exit(failed.length > 0 || passed === 0 ? 1 : 0);
}
