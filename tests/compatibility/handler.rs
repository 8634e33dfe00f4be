//! The fixtures' handler. It appends each message's label to a list in state, one list per session.

use serde::Deserialize;
use sprag_handler::{Failure, Handler, Message, Success, config, state};

#[derive(Deserialize)]
struct Order {
    label: String,
    action: Option<String>,
}

struct Orders;

impl Handler for Orders {
    const EVENT_TYPES: &[&str] = &["*"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let order: Order = message.json()?;
        let session = message.session_id.unwrap_or_default();
        let mut labels: Vec<String> = state::get_json(&session)?.unwrap_or_default();
        let success = match order.action.as_deref() {
            // Makes the state visible through the API.
            Some("report") => return Err(Failure::failed("report", labels.join(" "))),
            Some(kind @ ("fail" | "retry")) if config::get("outage").as_deref() == Some("yes") => {
                return Err(Failure::failed(kind, "simulated outage"));
            }
            Some("handoff") => Success::handoff("waiting for approval"),
            _ => Success::Done,
        };
        labels.push(order.label);
        state::set_json(&session, &labels)?;
        Ok(success)
    }
}

sprag_handler::export!(Orders);
