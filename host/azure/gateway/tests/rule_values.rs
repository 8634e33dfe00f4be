//! Correlation filters that are added over AMQP, with the value types that .NET's rule manager documents.

use sprag_amqp::{
    message::{write_application_properties, write_data},
    performative::DeliveryState,
    value::{Described, Map, Symbol, Value},
};
use sprag_embedded::{EntitySpec, FilterSpec};

use crate::support::{Broker, map};

fn decimal(bits: u128) -> Value {
    Value::Decimal128(bits.to_be_bytes())
}

fn described(name: &'static str, value: Value) -> Value {
    Value::Described(Box::new(Described { by: Value::Symbol(Symbol::from_static(name)), value }))
}

fn rule(value: Value) -> Map {
    let filter = map([("properties", Value::Map(map([("Key", value)])))]);
    let description = map([("correlation-filter", Value::Map(filter))]);
    map([("rule-name", Value::from("r")), ("rule-description", Value::Map(description))])
}

/// Field `index` of a described list.
fn field(list: &Value, index: usize) -> &Value {
    let Value::List(fields) = list.undescribed() else { panic!("{list:?}") };
    &fields[index]
}

#[tokio::test]
async fn values_keep_their_type_and_match_only_themselves() {
    let specs = vec![EntitySpec::topic("t"), EntitySpec::subscription(&"t".into(), "s", FilterSpec::All)];
    let broker = Broker::start(specs).await;
    let subscription = "t/s".into();
    broker.engine.remove_rule(&subscription, "$Default").await.unwrap();
    let mut client = broker.client().await;
    let requests = client.requests("t/Subscriptions/s/$management").await.unwrap();
    let sender = client.sender("t").await.unwrap();
    // 250.75 as .NET sends it, and in IEEE 754.
    let dotnet = decimal(0x0c3c_0000_0000_0000_0000_0000_0000_61f3);
    let ieee = decimal(0x303c_0000_0000_0000_0000_0000_0000_61f3);
    let span = |ticks| described("com.microsoft:timespan", Value::Long(ticks));
    let date = |ticks| described("com.microsoft:datetime-offset", Value::Long(ticks));
    let uri = |text| described("com.microsoft:uri", Value::from(text));
    let cases = [
        (dotnet.clone(), decimal(0x0c40_0000_0000_0000_0000_0000_0000_0005)),
        (Value::Char('x'.into()), Value::Char('y'.into())),
        (Value::Ulong(u64::MAX), Value::Ulong(u64::MAX - 1)),
        (Value::Long(6), Value::Long(7)),
        (Value::Int(6), Value::Int(7)),
        (Value::Ubyte(6), Value::Ubyte(7)),
        (Value::Short(-6), Value::Short(6)),
        (Value::Float(0.1_f32.to_bits()), Value::Float(0.2_f32.to_bits())),
        (Value::Double(0.1_f64.to_bits()), Value::Double(0.2_f64.to_bits())),
        (Value::Uuid([0xab; 16]), Value::Uuid([1; 16])),
        (Value::Timestamp(-62_135_596_800_000), Value::Timestamp(0)),
        (Value::Timestamp(253_402_300_799_999), Value::Timestamp(0)),
        (span(-900_000_000), span(900_000_000)),
        (span(15_000), span(25_000)),
        (span(-15_000), span(-25_000)),
        (span(i64::MAX), span(0)),
        (span(i64::MIN), span(0)),
        (date(639_315_968_001_234_567), date(639_315_968_001_244_567)),
        (date(15_000), date(25_000)),
        (uri("urn:a"), uri("urn:b")),
        (Value::from(" text "), Value::from("text")),
        (Value::Bool(true), Value::Bool(false)),
        (Value::Null, Value::Int(0)),
    ];
    for (matched, (value, other)) in (0..).zip(cases) {
        assert_eq!(client.manage(&requests, "add-rule", rule(value.clone())).await.0, 200, "{value:?}");
        let listing = client.manage(&requests, "enumerate-rules", Map::new()).await.2;
        let entry = field(listing.get("rules").unwrap(), 0).as_map().unwrap();
        let properties = field(field(entry.get("rule-description").unwrap(), 0), 8).as_map().unwrap();
        assert_eq!(properties.get("Key"), Some(if value == dotnet { &ieee } else { &value }));
        for (sent, expected) in [(other, matched), (value, matched + 1)] {
            let mut message = Vec::new();
            write_application_properties(&mut message, &map([("key", sent.clone())]));
            write_data(&mut message, b"");
            assert_eq!(client.send(sender, &message).await, DeliveryState::Accepted);
            assert_eq!(broker.engine.entity(&subscription).unwrap().counts.active, expected, "{sent:?}");
        }
        broker.engine.remove_rule(&subscription, "r").await.unwrap();
    }
    for value in [Value::Double(f64::NAN.to_bits()), decimal(0x7c << 120), Value::List(Vec::new())] {
        assert_eq!(client.manage(&requests, "add-rule", rule(value.clone())).await.0, 400, "{value:?}");
    }
}
