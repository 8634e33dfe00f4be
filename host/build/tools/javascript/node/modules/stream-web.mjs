import "../globals/web-streams.mjs";

const names = Object.getOwnPropertyNames(globalThis).filter((name) => /Stream|QueuingStrategy/.test(name));

export default Object.fromEntries(names.map((name) => [name, Reflect.get(globalThis, name)]));
