// Translates a WebAssembly 2.0 module without SIMD to JavaScript modules, which runtime/instance.mjs instantiates.
//
// Binaryen's wasm2js is not used: it takes minutes for a large module, and lacks the second table and the multiple
// results that wasm-bindgen generates.

import { translateFunction } from "./functions.mjs";
import { DECLARATIONS } from "./operators.mjs";
import { decodeSections } from "./sections.mjs";

/** The engine holds a whole file's syntax tree while it compiles the file, and its memory never shrinks. */
const CHUNK_LENGTH = 100_000;
/** @type {Record<string, string>} */
const COLLECTIONS = { f: "functions", g: "globals", t: "tables" };

/**
 * A chunk adds its functions to the instance, and returns a function that binds the other names that they use.
 * @type {(code: string) => string}
 */
function chunkModule(code) {
  const own = new Set(code.match(/(?<=^function )\w+/gm));
  const used = new Set(code.replace(/"[^"]*"/g, "").match(/\b[fgt]\d+\b/g));
  const others = [...used].filter((name) => !own.has(name));
  const declarations = others.length > 0 ? `var ${others};` : "";
  const bindings = others.map((name) => `${name}=x.${COLLECTIONS[name[0]]}[${name.slice(1)}]`);
  return `export default (x, h) => {${DECLARATIONS}${declarations}
    ${code}
    x.functions.push(${[...own]});
    return () => { ${bindings} };
  };`;
}

/**
 * Returns the files by name. `${name}.js` exports the translation.
 * @type {(bytes: Buffer, name: string) => Record<string, string>}
 */
export function translate(bytes, name) {
  const { layout, bodies } = decodeSections(bytes);
  const firstIndex = layout.functions.length - bodies.length;
  const chunks = [""];
  bodies.forEach((body, index) => {
    if (chunks[chunks.length - 1].length > CHUNK_LENGTH) chunks.push("");
    chunks[chunks.length - 1] += translateFunction(layout, firstIndex + index, body);
  });
  const files = Object.fromEntries(chunks.map((code, index) => [`${name}-${index}.js`, chunkModule(code)]));
  const imports = Object.keys(files).map((file, index) => `import chunk${index} from "./${file}";`);
  const main = `${imports.join("\n")}
    export default { layout: ${JSON.stringify(layout)}, chunks: [${chunks.map((_, index) => `chunk${index}`)}] };`;
  return { ...files, [`${name}.js`]: main };
}
