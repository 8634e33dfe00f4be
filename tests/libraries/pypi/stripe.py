import hmac

import stripe


def run(url):
    intents = stripe.StripeClient("sk_test_fake", base_addresses={"api": url}).v1.payment_intents
    created = intents.create({"amount": 3030, "currency": "eur"}, {"idempotency_key": "o7"})
    payload = '{"id":"evt_1","object":"event","type":"charge.succeeded"}'
    signature = hmac.new(b"whsec", f"1700000000.{payload}".encode(), "sha256").hexdigest()
    event = stripe.Webhook.construct_event(payload, f"t=1700000000,v1={signature}", "whsec", tolerance=10**10)
    try:
        intents.create({"amount": 0, "currency": "eur"})
    except stripe.CardError as error:
        return [created.description, event.type, error.code, error.http_status]
