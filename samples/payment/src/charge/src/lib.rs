//! Charges a card through a payment provider's HTTP API.

use serde_json::Value;
use sprag_handler::{Failure, Handler, Message, Outgoing, Success, config, http};

struct Charge;

impl Handler for Charge {
    const EVENT_TYPES: &[&str] = &["PaymentRequested"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let request = http::post("https://payments.example.com/charges")
            .header("Idempotency-Key", idempotency_key(&message))
            .json(&message.json::<Value>()?);
        let charge: Value = request.send()?.success()?.json()?;
        Outgoing::new("receipts", "PaymentCaptured").json(&charge)?.publish()?;
        Ok(Success::Done)
    }
}

sprag_handler::export!(Charge);

fn idempotency_key(message: &Message) -> String {
    match config::get("key").as_deref() {
        // Deliberate bug: a repeated run sends another key, so the provider charges the card again.
        Some("random") => format!("{:016x}", wasip2::random::random::get_random_u64()),
        _ => message.event_id.clone(),
    }
}
