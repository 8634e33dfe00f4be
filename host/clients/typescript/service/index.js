// The receiving side of the client. index.d.ts documents its API.

export { JsonNumber } from "../exact-json.js";
export { deliver } from "./deliver.js";
export * as postgresql from "./postgresql.js";
export { Failure, deadLetter, discard, failed, transient } from "./results.js";
export { createService } from "./service.js";
export * as sqlite from "./sqlite.js";
