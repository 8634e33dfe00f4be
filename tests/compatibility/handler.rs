//! The fixtures' handler. It appends each message's label to a list in state, one list per session, and replies
//! to a call with the label.

use std::time::Duration;

use serde::Deserialize;
use sprag_handler::{
    Content, Failure, Handler, Message, Outgoing, Success, cancel_timer, config, reply, set_timer, sql, state,
};

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Deserialize)]
struct Order {
    label: String,
    action: Option<String>,
    #[serde(default)]
    database: String,
}

/// Lists the unexpired quotes and the rows of the handler's table.
fn inspect(database: sql::Database) -> Result<String, Failure> {
    let quotes: Vec<_> = state::scan("quote/")?.into_iter().map(|entry| entry.key).collect();
    let rows = database.query("SELECT label FROM booking ORDER BY label", &[])?.rows;
    let bookings: Vec<_> = rows.iter().flatten().filter_map(sql::Value::as_str).collect();
    Ok(format!("{}; {}", quotes.join(" "), bookings.join(" ")))
}

struct Orders;

impl Handler for Orders {
    const EVENT_TYPES: &[&str] = &["Order", "com.example.order", "Shop.Order"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let order: Order = message.json()?;
        let session = message.session_id.unwrap_or_else(|| order.label.clone());
        let database = sql::Database::new(&order.database);
        let mut labels: Vec<String> = state::get_json(&session)?.unwrap_or_default();
        let mut success = Success::Done;
        match order.action.as_deref() {
            // These two fail so that the API shows their text.
            Some("report") => return Err(Failure::failed("report", labels.join(" "))),
            Some("inspect") => return Err(Failure::failed("inspect", inspect(database)?)),
            Some(kind @ ("fail" | "retry")) if config::get("outage").as_deref() == Some("yes") => {
                return Err(Failure::failed(kind, "simulated outage"));
            }
            Some("discard") => return Ok(Success::discard("not wanted")),
            Some("dead-letter") => return Err(Failure::dead_letter("invalid", "not acceptable")),
            Some("handoff") => success = Success::handoff("waiting for approval"),
            Some("remind") => set_timer("reminder", HOUR, Content::new("Order").bytes(r#"{"label": "timer"}"#))?,
            Some("cancel") => cancel_timer("reminder")?,
            Some("quote") => state::set_with_ttl(&format!("quote/{}", order.label), b"1", HOUR)?,
            Some("book") => {
                database.execute("INSERT INTO booking (label) VALUES ($1)", &[order.label.as_str().into()])?;
            }
            _ => {}
        }
        match message.reply_to {
            Some(address) if order.action.as_deref() == Some("publish") => {
                Outgoing::new(address, "Accepted").json(&order.label)?.publish()?;
            }
            Some(_) => _ = reply(Content::new("Accepted").json(&order.label)?)?,
            None => {}
        }
        labels.push(order.label);
        state::set_json(&session, &labels)?;
        Ok(success)
    }
}

sprag_handler::export!(Orders);
