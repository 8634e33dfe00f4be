// `global`, and the name under which the bundle refers to it.

for (const name of ["global", "spragGlobal"]) {
  Object.defineProperty(globalThis, name, { value: globalThis, writable: true, configurable: true });
}
