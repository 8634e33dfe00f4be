import Decimal from "decimal.js";

export const run = () => [
  new Decimal("0.1").plus("0.2"),
  [Decimal.ROUND_HALF_UP, Decimal.ROUND_HALF_EVEN].map((mode) => new Decimal("2.665").toFixed(2, mode)),
  new Decimal("1000").times(new Decimal("1.035").pow("2.5")),
];
