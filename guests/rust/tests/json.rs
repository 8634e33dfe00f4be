//! Values keep their meaning in JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};
use sprag_handler::{Content, Failure, Message};

fn round_trip<T: Serialize + for<'a> Deserialize<'a>>(json: &str) -> Result<String, String> {
    let value: T = Message::new("T", json).json().map_err(|failure| format!("{failure:?}"))?;
    Ok(serde_json::to_string(&value).unwrap())
}

#[derive(Serialize, Deserialize)]
struct Order {
    id: u128,
    ratio: f64,
    extra: Box<RawValue>,
}

#[derive(Serialize, Deserialize)]
enum Nested {
    Fields { items: Option<Vec<Value>> },
    Pair(u8, f32),
}

#[derive(Serialize, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

#[test]
fn typed_fields_and_ordinary_numbers_are_exact() {
    let order = r#"{"id":340282366920938463463374607431768211455,"ratio":0.9238829120510785,"extra":[1e999,0.12345678901234567890]}"#;
    assert_eq!(round_trip::<Order>(order).unwrap(), order);
    let untyped = r#"{"a":[820982911946154508,-0.0,0.30000000000000004,"\"0.3000000000000000444444"]}"#;
    assert_eq!(round_trip::<Value>(untyped).unwrap(), untyped);
    assert_eq!(round_trip::<Value>("[0.10000000000000001,1.5000000000000000000]").unwrap(), "[0.1,1.5]");
    assert_eq!(round_trip::<BTreeMap<u8, f64>>(r#"{"1":0.1000000000000000000001}"#).unwrap(), r#"{"1":0.1}"#);
    assert!(round_trip::<Value>("1 2").is_err());
}

#[test]
fn an_untyped_number_is_not_rounded() {
    for number in ["18446744073709551616", "-9223372036854775809", "0.1234567890123456789012", "1e-999"] {
        for result in [
            round_trip::<Value>(number),
            round_trip::<Nested>(&format!(r#"{{"Fields":{{"items":[{number}]}}}}"#)),
            round_trip::<Flattened>(&format!(r#"{{"a":{number}}}"#)),
        ] {
            assert!(result.unwrap_err().contains("would be rounded"), "{number}");
        }
    }
}

#[test]
fn nan_and_the_infinities_are_refused() {
    assert!(Content::new("T").json(&(None::<f64>, u128::MAX, 1.5)).is_ok());
    assert!(Content::new("T").json(&BTreeMap::from([("a", Some(f64::NAN))])).is_err());
    assert!(Content::new("T").json(&[Nested::Pair(1, f32::INFINITY)]).is_err());
    #[cfg(feature = "http")]
    {
        use sprag_handler::http::{self, HttpError};
        assert!(matches!(http::post("https://api.test/").json(&f64::NAN).send(), Err(HttpError::Invalid(_))));
    }
}

#[test]
fn a_byte_order_mark_is_skipped() {
    assert_eq!(round_trip::<Value>("\u{feff}[\"é\"]\r\n").unwrap(), r#"["é"]"#);
}

#[test]
fn the_error_for_another_encoding_names_utf8() {
    for body in [&b"\xff\xfe1\0"[..], b"[\0]\0", b"\0[\0]", b"\"\xe9\""] {
        let result = Message::new("T", body).json::<Value>();
        assert!(
            matches!(&result, Err(Failure::DeadLetter(it)) if it.reason == "bad-body" && it.text.contains("UTF-8")),
            "{result:?}"
        );
    }
}
