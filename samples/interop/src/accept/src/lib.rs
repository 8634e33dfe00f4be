//! Accepts an order. The handler contains nothing that is specific to a message format.

use serde::{Deserialize, Serialize};
use sprag_handler::{Failure, Handler, Message, Outgoing, Success, log};

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Order {
    order_id: String,
    total: f64,
}

struct Accept;

impl Handler for Accept {
    const EVENT_TYPES: &[&str] = &["OrderPlaced"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let order: Order = message.json()?;
        log::info(format!("accepted order {} for {}", order.order_id, order.total));
        Outgoing::new("accepted", "Shop.OrderAccepted").json(&order)?.publish()?;
        Ok(Success::Done)
    }
}

sprag_handler::export!(Accept);
