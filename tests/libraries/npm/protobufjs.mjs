import protobuf from "protobufjs";

const Order = protobuf
  .parse(
    'syntax = "proto3"; message Order { string name = 1; int64 cents = 2; repeated float weights = 3; bytes tag = 4; }',
  )
  .root.lookupType("Order");

export function run() {
  const order = Order.fromObject({ name: "Müller", cents: "9007199254740993", weights: [1.5], tag: "AQID" });
  const bytes = Order.encode(order).finish();
  return [[...bytes], Order.toObject(Order.decode(bytes), { longs: String, bytes: String })];
}
