import { dump, load } from "js-yaml";

export function run() {
  const value = load("base: &base { currency: EUR, rate: 1.5e-2 }\ncopy: *base\nnote: |\n  Grüße\n  🎉\nopen: true\n");
  return [value, dump(value)];
}
