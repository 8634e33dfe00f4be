//! An order handler with two settings in its data. Tests patch them in the `.wasm` file to get many versions from one
//! compilation (see `tests/src/orders.rs`).
//!
//! A body is JSON such as `{"position":1,"mills":1995,"card":"4111"}`. `position` counts the session's messages
//! from 1, and `mills` is the price in tenths of a cent. Each run publishes an `Invoice` to `invoices`, and writes
//! `{"applied":1,"misplaced":0,"total":199}` under the session's id. A message is misplaced if it is applied at another
//! position than its own.

use wasip2::{clocks::wall_clock, random::random};

wit_bindgen::generate!({
    inline: "
        package sprag:orders;
        world orders {
            include sprag:handler/handler@0.1.7;
            import sprag:handler/state@0.1.7;
        }
    ",
    path: "../../../wit",
    generate_all,
});

use sprag::handler::{
    outgoing::{self, OutgoingMessage},
    state,
    types::{DeadLetter, Failed},
};

/// The first word selects the behaviour; further words only change the digest.
///
/// - `round-down` and `round-up` convert the price to cents.
/// - `copy-card` rounds down, and copies the body's `card` to the invoice's `note`.
/// - `fail` and `dead-letter` end the run that way, after it has written and published.
static BEHAVIOUR: [u8; 48] = *b"@behaviour=round-down                           ";
/// The claimed event types, separated by spaces.
static TYPES: [u8; 48] = *b"@types=Order                                    ";

fn read_setting(setting: &'static [u8; 48]) -> Vec<String> {
    // SAFETY: a reference is valid for reads. The volatile read keeps the compiler from inlining the default.
    let bytes = unsafe { std::ptr::read_volatile(setting) };
    let text = std::str::from_utf8(&bytes).expect("the setting is text");
    let (_, value) = text.split_once('=').expect("the setting has a name");
    value.split_ascii_whitespace().map(str::to_owned).collect()
}

/// A member of a flat JSON object, as it is written. Without a JSON parser, each version compiles faster.
fn member<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let mut members = json.trim_matches(['{', '}']).split(',').filter_map(|member| member.split_once(':'));
    members.find(|(key, _)| key.trim().trim_matches('"') == name).map(|(_, value)| value.trim())
}

fn number(json: &str, name: &str) -> Option<u64> {
    member(json, name)?.parse().ok()
}

fn failed(kind: &str, text: &str) -> Failure {
    Failure::Failed(Failed { kind: kind.into(), text: text.into(), retry_after: None })
}

struct Orders;

impl Guest for Orders {
    fn describe() -> HandlerInfo {
        HandlerInfo { event_types: read_setting(&TYPES) }
    }

    fn handle(message: Message) -> Result<Success, Failure> {
        let behaviour = read_setting(&BEHAVIOUR).swap_remove(0);
        let session = message.session_id.expect("the message has a session");
        let body = String::from_utf8(message.body).expect("the body is text");
        let (Some(position), Some(mills)) = (number(&body, "position"), number(&body, "mills")) else {
            return Err(failed("invalid-order", "an order needs a position and a price"));
        };
        let total = if behaviour == "round-up" { mills.div_ceil(10) } else { mills / 10 };

        let stored = state::get(&session).expect("state is readable").unwrap_or_default();
        let stored = String::from_utf8(stored).expect("the state is text");
        let previous = |name| number(&stored, name).unwrap_or(0);
        let applied = previous("applied") + 1;
        let misplaced = previous("misplaced") + u64::from(position != applied);
        let sum = previous("total") + total;
        let value = format!(r#"{{"applied":{applied},"misplaced":{misplaced},"total":{sum}}}"#);
        state::set(&session, value.as_bytes()).expect("state is writable");

        let note = member(&body, "card").filter(|_| behaviour == "copy-card").unwrap_or("\"\"");
        let (id, now) = (random::get_random_u64(), wall_clock::now());
        let at = now.seconds * 1_000_000 + u64::from(now.nanoseconds / 1_000);
        let invoice = format!(r#"{{"position":{position},"total":{total},"note":{note},"id":"{id:x}","at":{at}}}"#);
        outgoing::publish(&OutgoingMessage {
            entity: "invoices".into(),
            event_type: "Invoice".into(),
            message_id: None,
            session_id: None,
            correlation_id: None,
            content_type: Some("application/json".into()),
            properties: Vec::new(),
            body: invoice.into_bytes(),
        })
        .expect("the queue `invoices` exists");

        match behaviour.as_str() {
            "round-down" | "round-up" | "copy-card" => Ok(Success::Done),
            "fail" => Err(failed("defect", "this version fails")),
            "dead-letter" => Err(Failure::DeadLetter(DeadLetter { reason: "defect".into(), text: String::new() })),
            other => Err(failed("unknown-behaviour", other)),
        }
    }
}

export!(Orders);
