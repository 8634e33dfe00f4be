//! Adds up the paid orders of each day.

use std::collections::BTreeMap;

use sprag_handler::{Content, Failure, Message, Success, reply, state};

/// Each sale has its own key until the day ends. All customers' runs would conflict on one running total.
const OPEN: &str = "sale/";
const TOTAL: &str = "total/";

pub(crate) fn record(order: &str, cents: u64) -> Result<(), Failure> {
    state::set_json(&format!("{OPEN}{order}"), &cents)
}

pub(crate) fn close_day(message: &Message) -> Result<Success, Failure> {
    // A late run still belongs to the day for which it was scheduled.
    let Some((date, _)) = message.text_property("SpragScheduledTime").and_then(|time| time.split_once('T')) else {
        return Ok(Success::discard("only the schedule can end a day"));
    };
    let key = format!("{TOTAL}{date}");
    let mut total: u64 = state::get_json(&key)?.unwrap_or(0);
    for (order, cents) in amounts(OPEN)? {
        total += cents;
        state::delete(&format!("{OPEN}{order}"))?;
    }
    state::set_json(&key, &total)?;
    Ok(Success::Done)
}

pub(crate) fn reply_with_totals() -> Result<Success, Failure> {
    reply(Content::new("DailyTotals").json(&amounts(TOTAL)?)?)?;
    Ok(Success::Done)
}

/// The cents under each key with this prefix, by the rest of the key.
fn amounts(prefix: &str) -> Result<BTreeMap<String, u64>, Failure> {
    let mut amounts = BTreeMap::new();
    for entry in state::scan(prefix)? {
        let cents = serde_json::from_slice(&entry.value)
            .map_err(|error| Failure::failed("invalid-amount", format!("{}: {error}", entry.key)))?;
        amounts.insert(entry.key[prefix.len()..].to_owned(), cents);
    }
    Ok(amounts)
}
