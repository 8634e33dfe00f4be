// Code whose meaning depends on the options in tsconfig.json, which intl.rs writes.

// With verbatimModuleSyntax, an unused import still evaluates its module. `paths` resolves it.
import { unused } from "@app/effect";

const seen: string[] = [];
const legacy = (target: object, key: string) => void seen.push(`${target.constructor.name}.${key}`);
const keep = <T>(type: T) => type;
const element = (tag: string) => `<${tag}>`;

class Base {
  total = 1;
}

// The handler has another class of this name. Before ES2022, a field without a value is not defined.
@keep
class Invoice extends Base {
  @legacy total!: number;
  static draft = () => new Invoice();
}

export const options = () => [seen, Invoice.draft().total, Reflect.get(globalThis, "effect")(element)].join(" ");
