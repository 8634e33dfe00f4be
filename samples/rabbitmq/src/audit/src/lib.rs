//! Logs each payment in a table. The row commits with the inbox record.

use serde::Deserialize;
use sprag_handler::{Failure, Handler, Message, Success, sql};

#[derive(Deserialize)]
struct Payment {
    payer: String,
    cents: i64,
}

struct Audit;

impl Handler for Audit {
    const EVENT_TYPES: &[&str] = &["PaymentReceived"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let Payment { payer, cents } = message.json()?;
        let database = sql::Database::new("db");
        database.execute("INSERT INTO audit_log (payer, cents) VALUES ($1, $2)", &[payer.into(), cents.into()])?;
        Ok(Success::Done)
    }
}

sprag_handler::export!(Audit);
