// The error classes of the WebAssembly API.

export class CompileError extends Error {
  name = "CompileError";
}

export class LinkError extends Error {
  name = "LinkError";
}

export class RuntimeError extends Error {
  name = "RuntimeError";
}

/** @type {(message: string) => never} */
export function trap(message) {
  throw new RuntimeError(message);
}
