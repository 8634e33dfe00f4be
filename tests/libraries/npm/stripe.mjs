import Stripe from "stripe";

export async function run(url) {
  const stripe = new Stripe("sk_test_fake", { host: "127.0.0.1", port: new URL(url).port, protocol: "http" });
  const create = (amount) =>
    stripe.paymentIntents.create({ amount, currency: "eur", metadata: { order: "7" } }, { idempotencyKey: "o7" });
  const payload = '{"id":"evt_1","object":"event","type":"charge.succeeded"}';
  const sign = (timestamp) => stripe.webhooks.generateTestHeaderStringAsync({ payload, secret: "whsec", timestamp });
  return [
    (await create(3030)).description,
    await create(0).catch((error) => [error.type, error.code, error.statusCode]),
    await sign(1700000000),
    (await stripe.webhooks.constructEventAsync(payload, await sign(), "whsec")).type,
  ];
}
