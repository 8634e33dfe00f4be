// Fills gaps in the engine's web APIs.

// Packages recognise these by their tag. Without it, axios sends URLSearchParams as JSON.
const TAGGED = ["URL", "URLSearchParams", "Headers", "Request", "FormData", "File", "AbortController", "AbortSignal"];
for (const name of [...TAGGED, "CryptoKey"]) {
  const prototype = Reflect.get(globalThis, name)?.prototype;
  if (prototype) Reflect.defineProperty(prototype, Symbol.toStringTag, { value: name, configurable: true });
}

URL.parse ??= (url, base) => {
  try {
    return base === undefined ? new URL(url) : new URL(url, base);
  } catch {
    return null;
  }
};
URL.canParse ??= (url, base) => URL.parse(url, base) !== null;
