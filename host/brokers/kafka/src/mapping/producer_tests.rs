//! Records in the forms that other producers write. `tests/kafka` has the real producers.

use bytes::Bytes;
use serde_json::json;
use sprag_core::{
    format::{self, Format},
    message::{Body, Message, Value},
};

use super::{
    Decoder, numeric_key, outbound,
    tests::{accepted, inbound, record},
};
use crate::{
    client::Record,
    naming::{KeyFormat, Naming},
    options::SourceOptions,
    tests::options,
};

const SPRING_HEADERS: [(&str, &str); 4] = [
    ("__TypeId__", "shop.Events$Placed"),
    ("customer", "\"0b0e\""),
    ("quote", "\"text\""),
    ("spring_json_header_types", r#"{"customer":"java.util.UUID","quote":"java.lang.String"}"#),
];

fn with_format(format: Format) -> SourceOptions {
    let mut options = SourceOptions { topic: "shop.public.customers".into(), ..options(None) };
    options.formats.format = Some(format);
    options
}

fn enveloped(payload: &str) -> String {
    format!(r#"{{"schema":{{"type":"struct","name":"{}"}},"payload":{payload}}}"#, "n".repeat(128))
}

fn keyed(key: impl AsRef<[u8]>, value: Option<&str>) -> Record {
    let value = value.map(|value| value.to_owned().into());
    Record { key: Some(Bytes::copy_from_slice(key.as_ref())), value, ..record(b"", &[]) }
}

fn session(message: &Message) -> &str {
    message.session_id.as_ref().expect("it has a session").as_str()
}

fn types(message: &Message, options: &SourceOptions) -> String {
    Vec::from_iter(format::decode(message, &options.formats).event_types.iter().map(|name| name.as_str())).join(" ")
}

#[test]
fn all_changes_of_a_row_have_its_session_and_keep_its_key() {
    let key = enveloped(r#"{"id":1001}"#);
    for selector in [None, Some("$.payload.after.id"), Some("$.after.id"), Some("kafka.key.id")] {
        let options =
            SourceOptions { session_from: selector.map(|it| it.parse().unwrap()), ..with_format(Format::Debezium) };
        for (payload, expected) in [
            (Some(r#"{"before":null,"after":{"id":1001},"op":"r"}"#), "customers.created customers"),
            (Some(r#"{"after":{"id":1001},"source":{"table":"people"},"op":"u"}"#), "people.updated people"),
            (Some(r#"{"before":{"id":1001},"after":null,"op":"d"}"#), "customers.deleted customers"),
            (Some(r#"{"id":1001,"op":"d"}"#), "customers"),
            (Some(r#"{"id":1001,"__deleted":"true"}"#), "customers.deleted customers"),
            (None, "Tombstone"),
        ] {
            let mut message = accepted(keyed(&key, payload.map(enveloped).as_deref()), &options);
            assert_eq!((session(&message), types(&message, &options).as_str()), ("1001", expected));
            assert_eq!(message.body, Body::Data(payload.unwrap_or_default().into()));
            assert_eq!(outbound(&message).unwrap().key.unwrap(), key);
            message.session_id = Some("other".into());
            assert_eq!(outbound(&message).unwrap().key.unwrap(), "other");
        }
    }
}

#[test]
fn keys_name_their_sessions() {
    use KeyFormat::{Decoded, Double, Float, Integer, Long, Raw, Short};
    let cases: &[(KeyFormat, &[u8], &str)] = &[
        (Decoded, br#"{"order":7,"line":"a,b"}"#, "line=a%2Cb,order=7"),
        (Decoded, br#"{"id":9007199254740993,"added":null}"#, "9007199254740993"),
        (Decoded, br#"{"id":null,"added":1}"#, "added=1"),
        (Decoded, br#""ada""#, "ada"),
        (Decoded, b"{ada", "{ada"),
        (Decoded, b"Struct{id=5}", "5"),
        (Raw, br#""ada""#, "\"ada\""),
        (Short, b"\xff\xfe", "-2"),
        (Integer, b"ABCD", "1094861636"),
        (Long, b"\0\0\0\x01\0\0\0\0", "4294967296"),
        (Float, b"\x3d\xcc\xcc\xcd", "0.1"),
        (Double, b"\x3f\xf8\0\0\0\0\0\0", "1.5"),
    ];
    for &(format, key, expected) in cases {
        let message = accepted(keyed(key, Some("{}")), &SourceOptions { key_format: Some(format), ..options(None) });
        assert_eq!(session(&message), expected);
        assert_eq!(outbound(&message).unwrap().key.unwrap(), key);
        assert_eq!(numeric_key(expected, format).as_deref(), (![Raw, Decoded].contains(&format)).then_some(key));
    }
    assert_eq!(numeric_key("042", Long), None);
}

#[test]
fn a_column_that_equals_the_key_by_chance_is_published_as_text() {
    let options =
        SourceOptions { session_from: Some("$.after.team".parse().unwrap()), ..with_format(Format::Debezium) };
    let message = accepted(keyed(r#"{"id":1}"#, Some(r#"{"after":{"id":1,"team":1},"op":"c"}"#)), &options);
    assert_eq!(outbound(&message).unwrap().key.unwrap(), "1");
}

#[test]
fn a_binary_header_that_resembles_an_amqp_string_changes_nothing() {
    let checksum = Bytes::from_static(b"\xa1\x02ok");
    let headers = vec![("checksum".to_owned(), Some(checksum.clone())), ("grade".to_owned(), Some("A".into()))];
    let keyless = Record { key: None, headers: Some(headers), ..record(b"{}", &[]) };
    let message = accepted(keyless.clone(), &options(None));
    assert_eq!(message.property("checksum"), Some(&Value::Binary(checksum)));
    assert_eq!((session(&message), message.text_property("grade")), ("orders-2@7", Some("A")));
    assert_eq!(accepted(keyless, &with_format(Format::EventHubs)).text_property("checksum"), Some("ok"));
}

#[test]
fn connects_decimals_are_exact_at_any_depth() {
    let decimal =
        |scale: &str| json!({"name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": scale}});
    for (schema, payload, expected) in [
        (json!({"items": decimal("2")}), r#"["/w==","AA==",null,1.50]"#, r#"["-0.01","0.00",null,"1.50"]"#),
        (json!({"values": decimal("-2")}), r#"{"b":"AQ==","a":"AA=="}"#, r#"{"b":"100","a":"0"}"#),
        (json!({"keys": {}, "values": decimal("2000000000")}), r#"[[1,"AQ=="]]"#, r#"[[1,"1e-2000000000"]]"#),
        (
            json!({"fields": [{"field": "n", "name": "io.debezium.data.VariableScaleDecimal"}]}),
            r#"{"n":{"scale":1,"value":"AQAAAAAAAAAA"},"id":9223372036854775807}"#,
            r#"{"n":"1844674407370955161.6","id":9223372036854775807}"#,
        ),
    ] {
        let value = format!(r#"{{"schema":{schema},"payload":{payload}}}"#);
        let message = accepted(keyed("k", Some(&value)), &with_format(Format::KafkaConnect));
        assert_eq!(message.body, Body::Data(expected.into()));
    }
}

#[test]
fn a_record_that_cannot_be_decoded_or_ordered_keeps_its_bytes() {
    let debezium = with_format(Format::Debezium);
    let long_keys = SourceOptions { key_format: Some(KeyFormat::Long), ..options(None) };
    let by_team = SourceOptions { session_from: Some("$.after.team".parse().unwrap()), ..debezium.clone() };
    for (options, value, expected) in [
        (&debezium, r#"{"schema":{"name":"org.apache.kafka.connect.data.Decimal"},"payload":"?"}"#, "not Base64"),
        (&debezium, r#"{"after":null,"op":"t"}"#, "truncates the table"),
        (&debezium, "\0\0\0\0\x07\x02", "set `schema_registry`"),
        (&long_keys, "{}", "it has 3 bytes, but `key_format` needs 8"),
        (&by_team, r#"{"before":{"team":0},"after":null,"op":"d"}"#, "cannot read `session_from`"),
    ] {
        let letter = inbound(keyed("ada", Some(value)), 0, options);
        assert!(letter.rejection.expect(expected).description.contains(expected), "{expected}");
        assert_eq!(letter.message.body, Body::Data(value.into()));
    }
    assert_eq!(session(&accepted(keyed("1", Some(r#"{"before":{"team":4},"after":null,"op":"d"}"#)), &by_team)), "4");
}

#[test]
fn springs_headers_lose_their_quotes_until_they_are_published() {
    let original = record(b"{}", &SPRING_HEADERS);
    let message = accepted(original.clone(), &options(None));
    assert_eq!(types(&message, &options(None)), "shop.Events$Placed Placed");
    assert_eq!([message.text_property("customer"), message.text_property("quote")], [Some("0b0e"), Some("\"text\"")]);
    assert!(outbound(&message).unwrap().headers.ends_with(&original.headers.unwrap()));
}

#[test]
fn an_amqp_producers_records_keep_their_partitions_order() {
    let headers: [(&str, &[u8]); 4] =
        [("type", b"\xa1\x04Paid"), ("count", b"\x54\xfe"), ("grade", b"A"), ("MessageType", b"\xa1\x0bSkipRequest")];
    let headers = headers.map(|(name, value)| (name.to_owned(), Some(Bytes::from(value))));
    let message = accepted(Record { key: None, headers: Some(headers.into()), ..record(b"{}", &[]) }, &options(None));
    assert_eq!((session(&message), message.subject.as_deref()), ("orders-2", Some("Paid")));
    assert_eq!(message.property("count"), Some(&Value::Long(-2)));
    assert_eq!(message.property("grade"), Some(&Value::Bool(true)));
    assert_eq!(message.property("MessageType"), None);

    let event_hubs = with_format(Format::EventHubs);
    assert_eq!(session(&accepted(Record { key: None, ..record(b"{}", &[]) }, &event_hubs)), "shop.public.customers-2");
    assert_eq!(accepted(record(b"{}", &[("grade", "A")]), &event_hubs).text_property("grade"), Some("A"));
}

/// The record's session, and whether the host warns about it.
async fn read(record: &Record, naming: &mut Naming, options: &SourceOptions) -> Result<(String, bool), crate::Error> {
    let mut decoder = Decoder::new(std::slice::from_ref(record), *naming, options).await?;
    let message = decoder.convert(record, 0, &|_| 2).message;
    *naming = decoder.naming;
    Ok((session(&message).to_owned(), decoder.has_kept_session))
}

#[tokio::test]
async fn only_key_format_moves_a_key_to_another_session() {
    let key = r#"{"id":1}"#;
    let row = keyed(key, Some("{}"));
    let explicit = |format| SourceOptions { key_format: Some(format), ..options(None) };
    for mut naming in [Naming::legacy(), Naming::NEW] {
        assert_eq!(read(&row, &mut naming, &options(None)).await.unwrap(), (key.into(), false));
        assert_eq!(read(&row, &mut naming, &with_format(Format::Debezium)).await.unwrap(), (key.into(), true));
        assert_eq!(read(&row, &mut naming, &explicit(KeyFormat::Decoded)).await.unwrap(), ("1".into(), false));
        assert_eq!(read(&row, &mut naming, &with_format(Format::Debezium)).await.unwrap(), ("1".into(), false));
        assert!(read(&row, &mut naming, &options(None)).await.unwrap_err().to_string().contains("would move"));
        assert_eq!(read(&row, &mut naming, &explicit(KeyFormat::Raw)).await.unwrap(), (key.into(), false));
    }
}

#[tokio::test]
async fn an_upgrade_keeps_the_sessions_from_quoted_headers() {
    let options = SourceOptions { session_from: Some("customer".parse().unwrap()), ..options(None) };
    for (mut naming, expected, warns) in [(Naming::legacy(), "\"0b0e\"", true), (Naming::NEW, "0b0e", false)] {
        let result = read(&record(b"{}", &SPRING_HEADERS), &mut naming, &options).await;
        assert_eq!(result.unwrap(), (expected.into(), warns));
    }
}

#[tokio::test]
async fn an_upgrade_keeps_the_sessions_from_quoted_fields_and_attributes() {
    for (selector, header) in [("sys.CorrelationId", "correlation-id"), ("subject", "ce_subject")] {
        let options = SourceOptions { session_from: Some(selector.parse().unwrap()), ..options(None) };
        let classes = json!({ header: "java.util.UUID" }).to_string();
        let mut headers = vec![("ce_specversion", "1.0"), ("ce_id", "1"), ("ce_source", "shop"), ("ce_type", "Placed")];
        headers.extend([(header, "\"0b0e\""), ("spring_json_header_types", classes.as_str())]);
        for (mut naming, expected) in [(Naming::legacy(), "\"0b0e\""), (Naming::NEW, "0b0e")] {
            assert_eq!(read(&record(b"{}", &headers), &mut naming, &options).await.unwrap().0, expected);
        }
    }
}

#[tokio::test]
async fn a_growing_long_key_is_not_taken_for_a_schema_id() {
    let mut naming = Naming::NEW;
    for number in [1_i64, 1 << 24] {
        let result = read(&keyed(number.to_be_bytes(), None), &mut naming, &with_format(Format::KafkaConnect)).await;
        assert_eq!(result.unwrap(), (format!("hex:{number:016x}"), true));
    }
}

#[test]
fn the_placeholder_for_an_unchanged_value_is_not_data() {
    const TEXT: &str = "__debezium_unavailable_value";
    let forms = [
        json!(TEXT),
        json!("X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="),
        json!([TEXT]),
        json!(["X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="]),
        json!(TEXT.as_bytes()),
        json!({ TEXT: TEXT }),
        json!(format!(r#"{{"{TEXT}":"{TEXT}"}}"#)),
    ];
    let kept = format!(r#""id":9007199254740993,"note":"about {TEXT}""#);
    for (form, format) in forms.iter().flat_map(|form| [(form, Format::Debezium), (form, Format::KafkaConnect)]) {
        let row = format!(r#"{{"body":{form},{kept}}}"#);
        let change = |row: &str| format!(r#"{{"before":{row},"after":{row},"op":"u"}}"#);
        let clean = format!("{{{kept}}}");
        for (value, expected) in [(enveloped(&change(&row)), change(&clean)), (row, clean.clone())] {
            let message = accepted(keyed("1", Some(&value)), &with_format(format));
            assert_eq!(message.body, Body::Data(expected.into()));
            assert_eq!(message.text_property("kafka.unchanged_columns"), Some(r#"["body"]"#));
        }
    }
    let whole = inbound(keyed("1", Some(&json!(TEXT).to_string())), 0, &with_format(Format::Debezium));
    assert!(whole.rejection.is_some());
}
