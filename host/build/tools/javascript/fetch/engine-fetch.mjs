// Keeps the engine's own `fetch`. Its requests count as pending work, because `new Promise` wraps them.

const engineFetch = globalThis.fetch;
if (engineFetch) {
  globalThis.fetch = (...request) => {
    const response = engineFetch(...request);
    return new Promise((resolve, reject) => response.then(resolve, reject));
  };
}
