// A package that adapts to its environment in the ways that npm packages do.

function isInstalled() {
  try {
    return Boolean(require("worker_threads"));
  } catch {
    return false;
  }
}

exports.probe = () => ({
  process: typeof process,
  version: [process.versions.node, process.versions.node.split(".")[0]],
  variable: process.env.DEBUG ?? "unset",
  threads: isInstalled() || isInstalled(),
  parser: require("./parser.js"),
  mapped: require("./mapped.js"),
});

exports.loadDriver = () => require("optional-driver");
