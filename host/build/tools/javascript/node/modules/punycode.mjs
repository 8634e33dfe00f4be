// @ts-expect-error: the package is installed with the build tools, not in this repository.
export { default } from "unenv/node/punycode";
