// In the released package, embed-thread.mjs replaces this address with the thread's code.

/** @type {URL | string} */
export const THREAD_ENTRY = new URL("./thread/main.js", import.meta.url);
