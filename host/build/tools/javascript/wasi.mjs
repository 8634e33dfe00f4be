// The imports of the engine while Node.js runs it for a build: enough of WASI to read its settings and scripts.

import { randomFillSync } from "node:crypto";

const [SUCCESS, BAD_DESCRIPTOR, NO_SUCH_FILE] = [0, 8, 44];
const [CHARACTER_DEVICE, DIRECTORY, REGULAR_FILE] = [2, 3, 4];
const [STDIN, ROOT] = [0, 3];

/** The engine has called a function that the build does not have. */
export class MissingImport extends Error {}

/**
 * @typedef {object} System
 * @property {Record<string, string>} environment
 * @property {string} input The standard input.
 * @property {Record<string, Uint8Array>} files The contents of the root directory.
 * @property {(descriptor: number, bytes: Uint8Array) => void} write
 * @property {() => bigint} now In nanoseconds.
 */

/** @type {(getMemory: () => WebAssembly.Memory, system: System) => Record<string, (...values: any[]) => number>} */
function createFunctions(getMemory, system) {
  const view = () => new DataView(getMemory().buffer);
  /** @type {(address: number, length: number) => Buffer} */
  const bytes = (address, length) => Buffer.from(getMemory().buffer, address >>> 0, length);
  /** @type {(address: number, value: number) => number} */
  const respond = (address, value) => (view().setUint32(address >>> 0, value, true), SUCCESS);
  /** @type {(address: number, count: number) => Buffer[]} */
  function vectors(address, count) {
    const words = new Uint32Array(getMemory().buffer, address >>> 0, count * 2);
    return Array.from({ length: count }, (_, index) => bytes(words[index * 2], words[index * 2 + 1]));
  }
  /** @type {(address: number, length: number) => Uint8Array | undefined} */
  const findFile = (address, length) => system.files[bytes(address, length).toString().replace(/^\.\//, "")];

  const variables = Object.entries(system.environment).map(([name, value]) => Buffer.from(`${name}=${value}\0`));
  /** @type {Map<number, { content: Uint8Array, position: number }>} */
  const open = new Map([[STDIN, { content: Buffer.from(system.input), position: 0 }]]);
  let lastDescriptor = ROOT;
  return {
    args_sizes_get: (count, size) => respond(count, 0) + respond(size, 0),
    environ_sizes_get: (count, size) =>
      respond(count, variables.length) + respond(size, Buffer.concat(variables).length),
    environ_get(pointers, address) {
      for (const [index, variable] of variables.entries()) {
        respond(pointers + index * 4, address);
        address += variable.copy(bytes(address, variable.length));
      }
      return SUCCESS;
    },
    clock_time_get: (_clock, _precision, address) => (view().setBigUint64(address >>> 0, system.now(), true), SUCCESS),
    random_get: (address, length) => (randomFillSync(bytes(address, length)), SUCCESS),
    // The tag of a directory, and the length of its name.
    fd_prestat_get: (descriptor, address) =>
      descriptor === ROOT ? respond(address, 0) + respond(address + 4, 1) : BAD_DESCRIPTOR,
    fd_prestat_dir_name: (_descriptor, address) => (bytes(address, 1).write("/"), SUCCESS),
    fd_fdstat_get(descriptor, address) {
      // With all rights, which include seeking, no stream counts as a terminal.
      const status = bytes(address, 24).fill(0, 0, 8).fill(255, 8);
      status[0] = descriptor < ROOT ? CHARACTER_DEVICE : descriptor === ROOT ? DIRECTORY : REGULAR_FILE;
      return SUCCESS;
    },
    path_filestat_get(_directory, _flags, path, length, address) {
      const content = findFile(path, length);
      if (!content) return NO_SUCH_FILE;
      bytes(address, 64).fill(0)[16] = REGULAR_FILE;
      return respond(address + 32, content.length);
    },
    path_open(_directory, _flags, path, length, ...rest) {
      const content = findFile(path, length);
      if (!content) return NO_SUCH_FILE;
      open.set(++lastDescriptor, { content, position: 0 });
      return respond(rest.at(-1), lastDescriptor);
    },
    fd_close: (descriptor) => (open.delete(descriptor) ? SUCCESS : BAD_DESCRIPTOR),
    fd_seek(descriptor, offset, whence, address) {
      const file = open.get(descriptor);
      if (!file) return BAD_DESCRIPTOR;
      file.position = [0, file.position, file.content.length][whence] + Number(offset);
      return respond(address, file.position) + respond(address + 4, 0);
    },
    fd_read(descriptor, address, count, result) {
      const file = open.get(descriptor);
      if (!file) return BAD_DESCRIPTOR;
      const start = file.position;
      for (const target of vectors(address, count)) {
        const part = file.content.subarray(file.position, file.position + target.length);
        target.set(part);
        file.position += part.length;
      }
      return respond(result, file.position - start);
    },
    fd_write(descriptor, address, count, result) {
      const output = Buffer.concat(vectors(address, count));
      system.write(descriptor, output);
      return respond(result, output.length);
    },
    proc_exit(status) {
      throw new WebAssembly.RuntimeError(`the engine exited with status ${status}`);
    },
  };
}

/**
 * `system` is read on each call, so its members can be replaced.
 * @type {(getMemory: () => WebAssembly.Memory, system: System) => WebAssembly.Imports}
 */
export function createImports(getMemory, system) {
  const functions = createFunctions(getMemory, system);
  /** @type {(module: string, name: string) => Function} */
  const find = (module, name) =>
    (module === "wasi_snapshot_preview1" && functions[name]) ||
    (() => {
      throw new MissingImport(`it called the import ${name} of ${module}`);
    });
  return new Proxy({}, { get: (_, module) => new Proxy({}, { get: (_, name) => find(String(module), String(name)) }) });
}
