import { add, allocate, dinero, toDecimal } from "dinero.js";
import { EUR } from "dinero.js/currencies";

const inGerman = ({ value, currency }) =>
  new Intl.NumberFormat("de-DE", { style: "currency", currency: currency.code }).format(value);

export function run() {
  const total = add(dinero({ amount: 1234500, currency: EUR }), dinero({ amount: 1, currency: EUR }));
  return allocate(total, [1, 1, 1]).map((share) => [toDecimal(share), toDecimal(share, inGerman)]);
}
