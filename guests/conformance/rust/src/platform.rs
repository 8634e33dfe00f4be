//! The `eval` step: ordinary Rust that needs WASI or the SDK's error conversions, selected by name.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use serde_json::{Value, json};
use sprag_handler::{Failure, state};

pub(crate) fn run(name: &str) -> Result<Value, Failure> {
    Ok(match name {
        "clock" => json!(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() > 1_700_000_000),
        "file" => json!(std::fs::read_to_string("/rates/eur.txt")?),
        "std-error" => json!("x".parse::<u32>()?),
        "anyhow-error" => json!("x".parse::<u32>().context("reading the count")?),
        "anyhow-failure" => Err(Failure::transient("down")).context("calling the bank")?,
        "sdk-error" => json!(state::get("")?),
        _ => return Err(Failure::dead_letter("bad-body", format!("no such case: {name}"))),
    })
}
