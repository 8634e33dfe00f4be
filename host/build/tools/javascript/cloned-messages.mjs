// `structuredClone` refuses a proxy, so in a bundle that names it, abi-message.mjs decodes each message at once.

Reflect.get(globalThis, Symbol.for("sprag.host")).clonesMessages = true;
