import { Body, Button, Head, Html, Preview, Tailwind, Text, render } from "@react-email/components";
import { createElement as h } from "react";

function Invoice({ total }) {
  const text = h(Text, { className: "text-lg font-bold" }, `${total} is due <today>`);
  const button = h(Button, { href: "https://example.com/pay?a=1&b=2", style: { padding: "12px 20px" } }, "Pay");
  return h(Html, null, h(Tailwind, null, h(Head), h(Body, null, h(Preview, null, "Your invoice"), text, button)));
}

export async function run() {
  const email = h(Invoice, { total: "30,30 €" });
  return [await render(email), await render(email, { plainText: true })];
}
