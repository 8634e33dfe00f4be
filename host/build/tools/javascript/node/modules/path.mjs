// @ts-expect-error: the package is installed with the build tools, not in this repository.
import path from "path-browserify";

const { format } = path;

export default Object.assign(path, {
  toNamespacedPath: (/** @type {string} */ name) => name,
  format: (/** @type {{ ext?: string }} */ parts) => format({ ...parts, ext: parts.ext?.replace(/^(?=[^.])/, ".") }),
});
