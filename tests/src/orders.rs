//! Versions of the handler `guests/test/orders`, and messages for it.

use std::fs;

use serde_json::{Value, json};

use crate::host::guest;

/// The length of a setting in the component's data, with its name.
const SETTING_LENGTH: usize = 48;

/// A version that claims the type `Order`. The handler's source lists the behaviours.
pub fn version(behaviour: &str) -> Vec<u8> {
    version_claiming(behaviour, "Order")
}

/// `types` are separated by spaces.
pub fn version_claiming(behaviour: &str, types: &str) -> Vec<u8> {
    let mut bytes = fs::read(guest("test-orders")).expect("the component is readable");
    for (name, value) in [("@behaviour=", behaviour), ("@types=", types)] {
        let start = bytes.windows(name.len()).position(|window| window == name.as_bytes()).expect(name);
        let setting = format!("{:SETTING_LENGTH$}", format!("{name}{value}"));
        bytes[start..start + SETTING_LENGTH].copy_from_slice(setting.as_bytes());
    }
    bytes
}

/// The message with the id `SESSION-POSITION`. Its total is 199 cents rounded down, and 200 rounded up.
pub fn order(session: &str, position: usize) -> Value {
    let body = json!({ "position": position, "mills": 1995 });
    json!({ "id": format!("{session}-{position}"), "session": session, "type": "Order", "body": body })
}
