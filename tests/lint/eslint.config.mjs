import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  // Browser tests run in Node.js and also pass functions to the page.
  { languageOptions: { globals: { ...globals.node, ...globals.browser } } },
];
