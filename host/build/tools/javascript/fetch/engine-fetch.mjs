// Keeps the engine's own `fetch`, and detects its unhandled rejections.

const engineFetch = globalThis.fetch;
if (engineFetch) globalThis.fetch = (...request) => Promise.resolve(engineFetch(...request));
