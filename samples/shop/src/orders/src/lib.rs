//! Validates and stores orders, and requests their payment.

use serde::{Deserialize, Serialize};
use sprag_handler::{Failure, Handler, Message, Outgoing, Success, log, state};

#[derive(Deserialize)]
struct Order {
    order: String,
    items: Vec<Item>,
    #[serde(default)]
    discount_cents: u64,
    total_cents: u64,
    card: String,
    country: String,
}

#[derive(Deserialize)]
struct Item {
    quantity: u64,
    cents: u64,
}

#[derive(Deserialize)]
struct OrderId {
    order: String,
}

#[derive(Serialize)]
struct PaymentRequested<'a> {
    order: &'a str,
    cents: u64,
    card: &'a str,
    country: &'a str,
}

struct Orders;

impl Handler for Orders {
    const EVENT_TYPES: &[&str] = &["OrderPlaced", "OrderCancelled", "PaymentDeclined"];

    fn handle(message: Message) -> Result<Success, Failure> {
        match message.event_type.as_str() {
            "OrderPlaced" => place(message.json()?),
            "OrderCancelled" => close(&message.json::<OrderId>()?.order, "cancelled"),
            _ => close(&message.json::<OrderId>()?.order, "declined"),
        }
    }
}

sprag_handler::export!(Orders);

fn place(order: Order) -> Result<Success, Failure> {
    let expected = expected_total(&order);
    if order.total_cents != expected {
        let text = format!("order {} totals {} cents, but its items cost {expected}", order.order, order.total_cents);
        return Err(Failure::failed("total-mismatch", text));
    }
    state::set(&key(&order.order), b"placed")?;
    Outgoing::new("payments", "PaymentRequested")
        .json(&PaymentRequested {
            order: &order.order,
            cents: order.total_cents,
            card: &order.card,
            country: &order.country,
        })?
        .publish()?;
    Ok(Success::Done)
}

/// The total price of the items.
///
/// Deliberate bug: this ignores `order.discount_cents`. One order in `events.jsonl` has a discount, so it fails and
/// blocks its session. Subtract the discount, rebuild and resubmit the order to unblock it.
fn expected_total(order: &Order) -> u64 {
    let items: u64 = order.items.iter().map(|item| item.quantity * item.cents).sum();
    if order.discount_cents > 0 {
        log::warn(format_args!("order {} has a discount, which is not handled yet", order.order));
    }
    items
}

fn close(order: &str, status: &str) -> Result<Success, Failure> {
    if state::get(&key(order))?.is_none() {
        return Ok(Success::discard(format!("there is no order {order}")));
    }
    state::set(&key(order), status.as_bytes())?;
    Ok(Success::Done)
}

fn key(order: &str) -> String {
    format!("order/{order}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_whose_total_is_wrong_fails() {
        let body = r#"{"order": "o", "items": [{"quantity": 2, "cents": 50}], "total_cents": 99, "card": "c", "country": "DE"}"#;
        let Err(Failure::Failed(failed)) = Orders::handle(Message::new("OrderPlaced", body)) else {
            panic!("it went through")
        };
        assert_eq!(failed.kind, "total-mismatch");
    }
}
