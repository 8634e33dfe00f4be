// Only what is true of every handler. Users, processors and memory belong to a machine that it cannot see.

export default {
  EOL: "\n",
  endianness: () => "LE",
  platform: () => "wasi",
  type: () => "WASI",
  arch: () => "wasm32",
  hostname: () => "localhost",
  release: () => "",
  availableParallelism: () => 1,
};
