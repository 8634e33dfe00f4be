from twilio.request_validator import RequestValidator
from twilio.rest import Client
from twilio.twiml.messaging_response import MessagingResponse


def run(url):
    client = Client("AC1", "fake")
    client.api.base_url = url
    message = client.messages.create(to="+12015550123", from_="+12015550124", body="Grüße")
    response = MessagingResponse()
    response.message("Shipped & paid")
    signature = RequestValidator("fake").compute_signature("https://example.com/sms", {"Body": "Hi"})
    return [message.body, message.date_sent.isoformat(), str(response), signature]
