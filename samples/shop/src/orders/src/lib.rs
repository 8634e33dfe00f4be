//! Validates and stores orders, requests their payment, and answers the storefront.

mod sales;

use serde::{Deserialize, Serialize};
use sprag_handler::{Content, Failure, Handler, Message, Outgoing, Success, log, reply, state};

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

#[derive(Deserialize)]
struct Payment {
    order: String,
    cents: u64,
}

#[derive(Serialize)]
struct Status<'a> {
    order: &'a str,
    status: &'a str,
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
    const EVENT_TYPES: &[&str] = 
        &["OrderPlaced", "OrderCancelled", "OrderPaid", "PaymentDeclined", "OrderStatus", "DayEnded", "DailyTotals"];

    fn handle(message: Message) -> Result<Success, Failure> {
        match message.event_type.as_str() {
            "OrderPlaced" => place(message.json()?, message.reply_to.is_some()),
            "OrderPaid" => record_payment(&message.json()?),
            "OrderStatus" => reply_with_status(&message.json::<OrderId>()?.order),
            "DayEnded" => sales::close_day(&message),
            "DailyTotals" => sales::reply_with_totals(),
            "OrderCancelled" => close(&message.json::<OrderId>()?.order, "cancelled"),
            _ => close(&message.json::<OrderId>()?.order, "declined"),
        }
    }
}

sprag_handler::export!(Orders);

fn place(order: Order, wants_reply: bool) -> Result<Success, Failure> {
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
    if wants_reply { reply_with_status(&order.order) } else { Ok(Success::Done) }
}

fn record_payment(payment: &Payment) -> Result<Success, Failure> {
    // An order that was cancelled meanwhile stays cancelled.
    if state::compare_and_set(&key(&payment.order), Some(b"placed"), Some(b"paid"))? {
        sales::record(&payment.order, payment.cents)?;
    }
    Ok(Success::Done)
}

/// An unknown order gets no reply, which the caller sees as 204.
fn reply_with_status(order: &str) -> Result<Success, Failure> {
    if let Some(status) = state::get(&key(order))? {
        reply(Content::new("OrderStatus").json(&Status { order, status: &String::from_utf8_lossy(&status) })?)?;
    }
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
