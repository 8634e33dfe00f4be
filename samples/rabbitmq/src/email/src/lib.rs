//! Asks a mail service to send a receipt for each payment.

use serde::{Deserialize, Serialize};
use sprag_handler::{Failure, Handler, Message, Outgoing, Success};

#[derive(Deserialize)]
struct Payment {
    payer: String,
    cents: u64,
}

#[derive(Serialize)]
struct Receipt {
    to: String,
    text: String,
}

struct Email;

impl Handler for Email {
    const EVENT_TYPES: &[&str] = &["PaymentReceived"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let Payment { payer, cents } = message.json()?;
        let text = format!("We received your payment of {}.{:02}.", cents / 100, cents % 100);
        Outgoing::new("mail", "SendEmail").json(&Receipt { to: payer, text })?.publish()?;
        Ok(Success::Done)
    }
}

sprag_handler::export!(Email);
