//! The handler of the scenarios that were captured from NimBus. It reports each run to the test's server, whose
//! response names the result.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use sprag_handler::{Content, Failure, Handler, Message, Outgoing, Success, config, http, reply};

const YEAR_2100: Duration = Duration::from_secs(4_102_444_800);

struct Billing;

impl Handler for Billing {
    const EVENT_TYPES: &[&str] = &["OrderPlaced", "OrderRetried", "OrderSlow", "PriceAsked", "InvoiceIssued"];

    fn handle(message: Message) -> Result<Success, Failure> {
        // `message.json()` refuses the captured decimals, which a `Value` would round.
        let order: Value = serde_json::from_slice(message.payload())
            .map_err(|error| Failure::dead_letter("bad-body", error.to_string()))?;
        let key = order["Key"].as_str().unwrap_or_default();
        let tag = order["Tag"].as_str().unwrap_or_default();
        let url = config::get("runs").unwrap_or_default();
        let result = http::post(url).json(&json!([key, tag, order["Do"]])).send()?.success()?.text()?;
        match result.as_str() {
            "ok" if message.event_type == "PriceAsked" => {
                reply(Content::new("PriceQuoted").json(&json!({ "Price": 10.5 }))?)?;
            }
            "ok" => {}
            "publish" | "publish-fail" => {
                let results = if result == "publish" { "ok" } else { "fail,ok" };
                let invoice = json!({ "Key": key, "Tag": format!("{tag}-inv"), "Do": results });
                let outgoing = Outgoing::new("Billing", "InvoiceIssued").message_id(format!("inv-{key}{tag}"));
                outgoing.json(&invoice)?.publish()?;
            }
            "handoff" | "handoff-short" => {
                let handoff = Success::handoff("told to hand off").external_id(format!("job-{key}"));
                return Ok(handoff.expected_by(UNIX_EPOCH + YEAR_2100));
            }
            "discard" => return Ok(Success::discard("told to discard")),
            "transient" => return Err(Failure::transient("told to wait")),
            "dead" => return Err(Failure::dead_letter("FormatException", "told to give up")),
            _ => return Err(Failure::failed("InvalidOperationException", "told to fail")),
        }
        Ok(Success::Done)
    }
}

sprag_handler::export!(Billing);
