//! Payloads, encodings and producers' metadata, as each SDK shows them.

use std::sync::Arc;

use serde_json::{Value as Json, json};
use sprag_core::format::{Decoded, Format};
use sprag_core::message::{Body, Message, Rare, Value};
use sprag_core::run::End;
use sprag_runtime::RunInput;

use super::Guest;

pub(super) async fn check(guest: &Guest) {
    payload_and_metadata_are_available(guest).await;
    json_is_utf8_with_or_without_a_byte_order_mark(guest).await;
    producers_properties_are_readable(guest).await;
}

fn input(guest: &Guest, ops: &[&str], mut message: Message) -> RunInput {
    let steps: Json = ops.iter().map(|op| json!({ "op": op })).collect();
    message.set_property("command", Value::string(json!({ "steps": steps, "report": "reports" }).to_string()));
    RunInput { message: Arc::new(message), ..guest.input(json!({})) }
}

async fn payload_and_metadata_are_available(guest: &Guest) {
    let message = Message {
        body: Body::Data("raw".into()),
        to: Some("orders".into()),
        reply_to_session_id: Some("r-1".into()),
        partition_key: Some("p-1".into()),
        rare: Some(Box::new(Rare {
            content_encoding: Some("identity".into()),
            annotations: vec![(Value::Symbol("x-opt-tenant".into()), Value::string("eu"))],
            footer: vec![(Value::Ulong(7), Value::string("signed"))],
            ..Rare::default()
        })),
        ..Message::default()
    };
    let mut input = input(guest, &["json", "envelope", "echo"], message);
    input.event_type = "Shop.Conformance".into();
    input.decoded = Arc::new(Decoded {
        format: Format::NimBus,
        event_types: vec![input.event_type.clone(), "Conformance".into()],
        deduplication_id: Some("d-1".into()),
        correlation_id: Some("c-1".into()),
        payload: Some("[1]".into()),
        payload_content_type: Some("application/json".into()),
        attributes: [("source".into(), Value::string("/shop"))].into(),
        ..Decoded::default()
    });
    let results = guest.results(input).await;
    let envelope = json!({
        "payload": "5b315d", "format": "nimbus", "event_types": ["Shop.Conformance", "Conformance"],
        "deduplication_id": "d-1", "payload_content_type": "application/json",
        "sections": [
            { "source": "/shop" },
            { "to": "orders", "reply-to-session-id": "r-1", "partition-key": "p-1", "content-encoding": "identity" },
            { "x-opt-tenant": "eu" },
            { "7": "signed" },
        ],
    });
    assert_eq!(results[..2], [json!([1]), envelope]);
    assert_eq!(["body", "event_type", "correlation_id"].map(|key| &results[2][key]), ["726177", "Conformance", "c-1"]);
}

async fn json_is_utf8_with_or_without_a_byte_order_mark(guest: &Guest) {
    let with = |body: Vec<u8>| input(guest, &["json"], Message { body: Body::Data(body.into()), ..Message::default() });
    for text in ["[\"ä€🦀\"]\r\n", "\u{feff}[\"ä€🦀\"]\r\n"] {
        let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
        assert_eq!(guest.results(with(text.into())).await, [json!(["ä€🦀"])]);
        for body in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            // Python's `json.loads` detects UTF-16 by itself.
            if guest.language == "python" {
                assert_eq!(guest.results(with(body)).await, [json!(["ä€🦀"])]);
                continue;
            }
            let end = guest.handler.run(with(body)).await.end;
            let End::DeadLetter { reason, text } = end else { panic!("{end:?}") };
            assert!(reason == "bad-body" && text.contains("UTF-8"), "{reason}: {text}");
        }
    }
    for broken in [&b""[..], b"\xff\xfe", b"\xff\xfe1\0 ", b"\"\0\x3e\xd8\"\0"] {
        let end = guest.handler.run(with(broken.to_vec())).await.end;
        assert!(matches!(&end, End::DeadLetter { reason, .. } if reason == "bad-body"), "{broken:?}: {end:?}");
    }
}

async fn producers_properties_are_readable(guest: &Guest) {
    let described = |name: &str, value| Value::Described(Box::new((Value::Symbol(name.into()), value)));
    let ticks = Value::Long(639_032_040_000_000_000);
    let decimal = 0x303c_0000_0000_0000_0000_0000_0000_07c6_u128.to_be_bytes();
    for (name, value, kind, shown) in [
        ("CreatedAt", described("com.microsoft:datetime-offset", ticks), "timestamp", "1767607200000"),
        ("Blob", described("com.microsoft:uri", Value::string("urn:a")), "text", "urn:a"),
        ("Other", described("example:count", Value::Int(3)), "integer", "3"),
        ("Total", Value::Decimal(decimal.to_vec().into()), "text", "19.90"),
        ("MessageType", Value::string("OrderPlaced"), "text", "OrderPlaced"),
    ] {
        let message = Message { properties: [(name.into(), value)].into(), ..Message::default() };
        let echo = guest.results(input(guest, &["echo"], message)).await.remove(0);
        let expected = json!({ "name": name, "type": kind, "value": shown });
        assert!(echo["properties"].as_array().unwrap().contains(&expected), "{echo}");
    }
}
