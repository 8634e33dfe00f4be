//! Compares the mapping and the formats with messages that were captured from running .NET frameworks.

mod sagas;

use std::{fs, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use lapin::{
    BasicProperties,
    types::{AMQPValue, DecimalValue, FieldTable, ShortString},
};
use serde_json::{Value as Json, json};
use sprag_core::{
    format::{self, Decoded, FormatConfig, PublishContext, PublishFormat},
    message::{Body, Message, Value, property},
    time::Timestamp,
};

use super::{Outbound, RoutingKey, inbound, outbound};

const FRAMEWORKS: [&str; 8] =
    ["barewire", "cap", "cloudevents", "easynetq", "masstransit", "nservicebus", "rebus", "wolverine"];
/// 2027-01-03T09:08:44.774Z.
const NOW: Timestamp = Timestamp(1_798_967_324_774);
const GUID: &str = "6f1c2a9e-0000-4000-8000-000000000064";

fn cases(framework: &str, direction: &str) -> Vec<Json> {
    let path = format!("{}/../../../tests/captures/frameworks/{framework}.json", env!("CARGO_MANIFEST_DIR"));
    let file: Json = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    file[direction].as_array().cloned().unwrap_or_default()
}

/// `name` is `FRAMEWORK/CASE`.
fn case(name: &str, direction: &str) -> Json {
    let (framework, name) = name.split_once('/').unwrap();
    cases(framework, direction).into_iter().find(|case| case["name"] == name).unwrap()
}

fn text(json: &Json) -> &str {
    json.as_str().unwrap_or_else(|| panic!("{json} is not a string"))
}

fn envelope(message: &Json) -> Json {
    serde_json::from_str(text(&message["body"])).unwrap()
}

fn table(entries: &Json) -> FieldTable {
    let mut table = FieldTable::default();
    for (name, typed) in entries.as_object().unwrap() {
        table.insert(name.as_str().into(), field(typed));
    }
    table
}

fn field(typed: &Json) -> AMQPValue {
    let value = &typed[1];
    match text(&typed[0]) {
        "void" => AMQPValue::Void,
        "boolean" => AMQPValue::Boolean(value.as_bool().unwrap()),
        "int32" => AMQPValue::LongInt(value.as_i64().unwrap().try_into().unwrap()),
        "int64" => AMQPValue::LongLongInt(value.as_i64().unwrap()),
        "timestamp" => AMQPValue::Timestamp(value.as_u64().unwrap()),
        "longstr" => AMQPValue::LongString(text(value).into()),
        "decimal" => {
            let (whole, fraction) = text(value).split_once('.').unwrap();
            let value = format!("{whole}{fraction}").parse().unwrap();
            AMQPValue::DecimalValue(DecimalValue { scale: fraction.len().try_into().unwrap(), value })
        }
        "array" => AMQPValue::FieldArray(Vec::from_iter(value.as_array().unwrap().iter().map(field)).into()),
        "table" => AMQPValue::FieldTable(table(value)),
        other => panic!("unknown type {other}"),
    }
}

fn properties(message: &Json) -> BasicProperties {
    let mut properties = BasicProperties::default().with_headers(table(&message["headers"]));
    for (name, value) in message["properties"].as_object().unwrap() {
        properties = match name.as_str() {
            "delivery_mode" => properties.with_delivery_mode(value.as_u64().unwrap().try_into().unwrap()),
            "content_type" => properties.with_content_type(text(value).into()),
            "content_encoding" => properties.with_content_encoding(text(value).into()),
            "correlation_id" => properties.with_correlation_id(text(value).into()),
            "expiration" => properties.with_expiration(text(value).into()),
            "message_id" => properties.with_message_id(text(value).into()),
            "reply_to" => properties.with_reply_to(text(value).into()),
            "type" => properties.with_type(text(value).into()),
            other => panic!("unknown property {other}"),
        };
    }
    properties
}

#[derive(Default)]
struct Received {
    message: Arc<Message>,
    decoded: Decoded,
}

impl Received {
    fn new(message: &Json, formats: &FormatConfig) -> Self {
        let body = text(&message["body"]).into();
        let received = inbound(
            text(&message["exchange"]),
            text(&message["routing_key"]),
            &properties(message),
            body,
            None,
            formats,
        );
        assert_eq!(received.rejection, None);
        Self { decoded: format::decode(&received.message, formats), message: received.message }
    }

    fn of(name: &str) -> Self {
        Self::new(&case(name, "inbound")["message"], &FormatConfig::default())
    }

    fn types(&self) -> Vec<&str> {
        self.decoded.event_types.iter().map(AsRef::as_ref).collect()
    }

    fn payload(&self) -> Bytes {
        let Body::Data(body) = &self.message.body else { panic!("a delivery has bytes") };
        self.decoded.payload.as_ref().unwrap_or(body).clone()
    }

    fn context(&self, use_context: impl FnOnce(&PublishContext<'_>) -> Result<(), String>) {
        let cause = &*self.message;
        let decoded_cause = &self.decoded;
        use_context(&PublishContext { endpoint: &"e".into(), entity: &"out".into(), now: NOW, cause, decoded_cause })
            .unwrap();
    }

    fn publish(&self, mut message: Message, format: PublishFormat) -> Outbound {
        self.context(|context| format::encode(&mut message, format, context));
        outbound(&message, &RoutingKey::default()).unwrap()
    }

    fn reply(&self, mut message: Message) -> Outbound {
        message.to = self.decoded.reply_to.as_ref().map(|to| to.queue.clone()).or(self.message.reply_to.clone());
        self.context(|context| format::encode_reply(&mut message, PublishFormat::Plain, context));
        outbound(&message, &RoutingKey::reply_queue()).unwrap()
    }
}

/// A message as the runtime builds it.
fn from_handler(event_type: &str, body: impl Into<Bytes>) -> Message {
    let mut message = Message {
        message_id: Some("from-handler".into()),
        subject: Some(event_type.into()),
        body: Body::Data(body.into()),
        ..Message::default()
    };
    message.set_property(property::EVENT_TYPE_ID, Value::string(event_type));
    message.set_property(property::HOP_COUNT, Value::Long(1));
    message
}

fn header(written: &Outbound, name: &str) -> Option<String> {
    let value = written.properties.headers().as_ref()?.inner().get(name)?;
    Some(value.as_long_string()?.to_string())
}

fn body(written: &Outbound) -> Json {
    serde_json::from_slice(&written.body).unwrap()
}

#[test]
fn every_captured_message_keeps_its_type_id_and_payload() {
    let mut checked = 0;
    for (framework, case) in FRAMEWORKS.iter().flat_map(|it| cases(it, "inbound").into_iter().map(move |c| (it, c))) {
        let name = format!("{framework}/{}", text(&case["name"]));
        let formats = FormatConfig {
            format: case["endpoint"]["format"].as_str().map(|name| name.parse().unwrap()),
            type_from: case["endpoint"]["type_from"].as_str().map(|selector| selector.parse().unwrap()),
            ..FormatConfig::default()
        };
        let received = Received::new(&case["message"], &formats);
        let Received { message, decoded } = &received;
        let expect = &case["expect"];
        checked += 1;
        if let Some(reason) = expect["refused"].as_str() {
            assert!(decoded.malformed.as_ref().is_some_and(|it| it.contains(reason)), "{name}: {decoded:?}");
            continue;
        }
        assert_eq!(decoded.malformed, None, "{name}");
        let types = Vec::from_iter(expect["types"].as_array().unwrap().iter().map(text));
        assert!(types.iter().all(|it| received.types().contains(it)), "{name}: {:?}", received.types());
        assert_eq!(types.is_empty(), received.types().is_empty(), "{name}");
        let id = decoded.event_id.as_ref().map(AsRef::as_ref).or(message.message_id.as_ref().map(|id| id.as_str()));
        assert_eq!(id, expect["id"].as_str(), "{name}");
        let payload = match expect["payload"].as_str() {
            Some("body") => text(&case["message"]["body"]).into(),
            Some(payload) => payload.into(),
            None => BASE64_STANDARD.decode(text(&expect["payload_base64"])).unwrap(),
        };
        assert_eq!(received.payload(), payload, "{name}");
    }
    assert_eq!(checked, 59);
}

/// The worker also routes by the type that a message has before it is decoded.
#[test]
fn no_handler_can_claim_a_message_by_a_copied_type() {
    for (name, undecoded) in [("masstransit/raw-copied-headers", ""), ("barewire/copied-headers", "Opened")] {
        let received = Received::of(name);
        let copied = received.message.text_property(property::EVENT_TYPE_ID).unwrap();
        assert!(!received.types().contains(&copied), "{name}");
        assert_eq!(received.message.event_type().as_str(), undecoded);
    }
}

#[test]
fn messages_of_an_earlier_release_keep_their_type_and_id() {
    let cases = FRAMEWORKS.iter().flat_map(|framework| cases(framework, "outbound"));
    let mut checked = 0;
    for case in cases.filter(|case| case["written_by"].is_null()) {
        let received = Received::new(&case["message"], &FormatConfig::default());
        assert_eq!(received.message.event_type().as_str(), case["type"]);
        assert!(received.types().contains(&text(&case["type"])), "{case}");
        assert_eq!((received.decoded.event_id, received.decoded.deduplication_id), (None, None), "{case}");
        checked += 1;
    }
    assert_eq!(checked, 14);
}

#[test]
fn barewire_sends_and_requests_get_a_type_without_changing_that_of_published_messages() {
    let types =
        |name, formats: &FormatConfig| Received::new(&case(name, "inbound")["message"], formats).types().join(" ");
    let by_default = FormatConfig { default_type: Some("PaymentReceived".into()), ..FormatConfig::default() };
    for name in ["barewire/send", "barewire/request", "barewire/publish"] {
        assert_eq!(types(name, &by_default), "PaymentReceived");
    }
    assert_eq!(types("barewire/nested", &by_default), "Opened");
    let by_key = FormatConfig { type_from: "rabbitmq.routing_key".parse().ok(), ..FormatConfig::default() };
    assert_eq!(types("barewire/send", &by_key), "email");
    assert_eq!(types("barewire/publish", &by_key), "Bank.Messages.PaymentReceived PaymentReceived");
    assert!(types("barewire/generic", &by_key).ends_with(" Changed`1"));
}

/// The handler's message and its cause, as far as the captured result shows them.
fn inputs(captured: &Json, event_type: &str) -> (Message, Received) {
    let result = Received::new(captured, &FormatConfig::default());
    let mut message = from_handler(event_type, result.payload());
    let value = |name: &str| result.decoded.attributes.get(name).or(result.message.property(name)).cloned();
    let own = ["OriginatingMessageId", "ParentMessageId", "traceparent", "tenant", "flag", "n"];
    message.properties.extend(own.into_iter().filter_map(|name| Some((name.into(), value(name)?))));
    message.message_id.clone_from(&result.message.message_id);
    message.session_id = result.message.text_property("session-id").map(Into::into);
    message.correlation_id.clone_from(&result.message.correlation_id);
    message.content_type = match result.decoded.format {
        format::Format::CloudEvents => value("datacontenttype").and_then(|it| it.as_str().map(Into::into)),
        _ => Some("application/json".into()),
    };
    let cause_id = ["initiatorId", "NServiceBus.RelatedTo"].into_iter().find_map(value);
    let mut cause = Message { message_id: cause_id.and_then(|id| id.as_str().map(Into::into)), ..Message::default() };
    let conversation = ["conversationId", "conversation-id", "NServiceBus.ConversationId"].into_iter().find_map(value);
    cause.properties.extend(conversation.map(|id| ("ConversationId".into(), id)));
    (message, Received { message: cause.into(), decoded: Decoded::default() })
}

#[test]
fn published_messages_equal_those_that_the_consumers_accepted() {
    for name in [
        "barewire/publish",
        "cloudevents/bytes",
        "cloudevents/invoice",
        "cloudevents/text",
        "masstransit/values",
        "masstransit/nested",
        "masstransit/generic-as-urn",
        "nservicebus/publish",
        "wolverine/guid",
    ] {
        let case = case(name, "outbound");
        let mut expected = case["message"].clone();
        let (message, cause) = inputs(&expected, text(&case["type"]));
        let written = cause.publish(message, text(&case["publish_format"]).parse().unwrap());
        for (header, value) in [
            ("NServiceBus.TimeSent", "2027-01-03 09:08:44:774000 Z"),
            ("NServiceBus.OriginatingEndpoint", "e"),
            // The consumer took the captured GUID for the correlation id.
            ("correlation-id", "order-17"),
        ] {
            if let Some(typed) = expected["headers"].get_mut(header) {
                typed[1] = value.into();
            }
        }
        let mut expected_body = text(&expected["body"]).to_owned();
        for time in ["sentTime", "time"].map(|member| envelope(&expected)[member].clone()) {
            if let Some(time) = time.as_str() {
                expected_body = expected_body.replace(time, &NOW.to_string());
            }
        }
        assert_eq!(written.properties, properties(&expected), "{name}");
        assert_eq!(written.body, expected_body, "{name}");
    }
}

#[test]
fn masstransit_types_are_published_as_masstransit_writes_them() {
    let published = |event_type: &str| {
        let written = Received::default().publish(from_handler(event_type, "{}"), PublishFormat::MassTransit);
        (written.routing_key.to_string(), body(&written)["messageType"].take())
    };
    for name in ["send", "iface", "inherit", "nested", "generic", "generic2", "array", "headers"] {
        let case = case(&format!("masstransit/{name}"), "inbound");
        let urns = envelope(&case["message"])["messageType"].take();
        let names = Vec::from_iter(case["expect"]["types"].as_array().unwrap().iter().map(text));
        let list = names[..urns.as_array().unwrap().len()].join(";");
        assert_eq!(published(&list), (names[0].to_owned(), urns));
    }
    let accepted = envelope(&case("masstransit/generic-as-urn", "outbound")["message"])["messageType"].take();
    assert_eq!(published(text(&case("masstransit/generic", "outbound")["type"])).1, accepted);
    assert_eq!(published("Shop.Contracts.Changed`1[[Shop.Contracts.Invoice, mt, Version=1.0.0.0]], mt").1, accepted);
    let renamed = envelope(&case("masstransit/urn", "inbound")["message"])["messageType"].take();
    assert_eq!(published("urn:message:order-renamed").1, renamed);
    // Nothing but the complete URN tells a `[MessageUrn]` with dots from a namespace.
    assert_eq!(published("urn:message:invoice.renamed.v1").1, json!(["urn:message:invoice.renamed.v1"]));
}

#[test]
fn the_type_that_masstransit_skipped_is_refused() {
    let skipped = case("masstransit/class-name", "outbound");
    let (mut message, cause) = inputs(&skipped["message"], text(&skipped["type"]));
    cause.context(|context| {
        let error = format::encode(&mut message, PublishFormat::MassTransit, context).unwrap_err();
        assert!(error.contains(r#""LabelPrinted" has no namespace"#), "{error}");
        Ok(())
    });
}

#[test]
fn a_nested_class_is_published_and_claimed_as_wolverine_names_it() {
    const FULL_NAME: &str = "Shop.Contracts.Returns+Opened";
    let written = Received::default().publish(from_handler(FULL_NAME, "{}"), PublishFormat::Wolverine);
    assert_eq!(written.properties.kind(), properties(&case("wolverine/nested", "inbound")["message"]).kind());
    assert!(Received::of("wolverine/nested").types().contains(&FULL_NAME));
}

/// The id under which the inbox records the message.
fn inbox_id(received: &Received) -> &str {
    received.decoded.deduplication_id.as_ref().or(received.message.message_id.as_ref()).unwrap().as_str()
}

#[test]
fn barewires_message_id_decides_a_duplicate_in_either_envelope() {
    for name in ["envelope-id", "masstransit-serializer-id", "masstransit-envelope", "masstransit-envelope-resent"] {
        let name = format!("barewire/{name}");
        let expected = case(&name, "inbound")["expect"]["id"].take();
        assert_eq!(inbox_id(&Received::of(&name)), text(&expected), "{name}");
    }
}

#[test]
fn other_producers_keep_the_id_in_their_envelope() {
    let with_properties = |name: &str, properties: &[(&str, &str)]| {
        let mut message = case(name, "inbound")["message"].take();
        for (property, value) in properties {
            message["properties"][property] = json!(value);
        }
        Received::new(&message, &FormatConfig::default())
    };
    for (name, properties) in [
        ("masstransit/send", &[("message_id", GUID)][..]),
        ("masstransit/send", &[("type", "CancelOrder")][..]),
        ("wolverine/masstransit-interop-publish", &[][..]),
    ] {
        let received = with_properties(name, properties);
        assert_eq!(received.decoded.format, format::Format::MassTransit, "{name}");
        assert_eq!(inbox_id(&received), text(&case(name, "inbound")["expect"]["id"]).replace('-', ""), "{name}");
    }
    let event = with_properties("cloudevents/json", &[("message_id", GUID), ("type", "OrderPlaced")]);
    let original = Received::of("cloudevents/json");
    assert_eq!((inbox_id(&event), event.payload()), (inbox_id(&original), original.payload()));
}

#[test]
fn a_barewire_correlation_id_reaches_the_next_consumer_unchanged() {
    let written = Received::of("barewire/corr").publish(from_handler("Bank.Sent", "{}"), PublishFormat::BareWire);
    assert_eq!(written.properties.correlation_id(), &Some("order-17".into()));
    assert_eq!(header(&written, "correlation-id").as_deref(), Some("order-17"));
}

#[test]
fn wolverine_gets_the_guid_and_properties_under_which_it_kept_the_id() {
    let case = case("wolverine/guid", "outbound");
    let (mut message, cause) = inputs(&case["message"], text(&case["type"]));
    message.message_id = Some("not a GUID".into());
    let written = cause.publish(message, PublishFormat::Wolverine).properties;
    let accepted = properties(&case["message"]);
    let shape = |id: &Option<ShortString>| Vec::from_iter(id.as_ref().unwrap().as_str().split('-').map(str::len));
    assert_eq!(shape(written.message_id()), shape(accepted.message_id()));
    assert_eq!((written.kind(), written.content_type()), (accepted.kind(), accepted.content_type()));
}

#[test]
fn a_reply_to_masstransit_equals_its_own_response() {
    let request = Received::of("masstransit/request");
    assert!(request.decoded.reply_to.as_ref().unwrap().is_awaited);
    let written = request.reply(from_handler("Shop.Contracts.OrderStatus", r#"{"text":"from masstransit"}"#));
    let response = &case("masstransit/response", "outbound")["message"];
    assert_eq!(written.routing_key.as_str(), response["exchange"]);
    assert_eq!(written.properties.content_type(), properties(response).content_type());
    assert_eq!(written.properties.expiration(), &Some("8000".into()));
    for member in ["requestId", "correlationId", "conversationId", "initiatorId", "messageType", "message", "headers"] {
        assert_eq!(body(&written)[member], envelope(response)[member], "{member}");
    }
    let event = request.publish(from_handler("Shop.Contracts.OrderChecked", "{}"), PublishFormat::MassTransit);
    assert_eq!((body(&event).get("requestId"), event.properties.expiration()), (None, &None));
}

/// No request of this kind was captured, so it adds headers to a captured message.
fn with_headers(name: &str, headers: &[(&str, &str)]) -> Received {
    let mut message = case(name, "inbound")["message"].take();
    for (name, value) in headers {
        message["headers"][name] = json!(["longstr", value]);
    }
    Received::new(&message, &FormatConfig::default())
}

#[track_caller]
fn assert_headers(written: &Outbound, expected: &[(&str, &str)]) {
    for &(name, value) in expected {
        assert_eq!(header(written, name).as_deref(), Some(value), "{name}");
    }
}

/// The headers are those of MassTransit's `RawMessageSerializer`.
#[test]
fn a_raw_masstransit_request_gets_a_raw_reply() {
    let address = ("MT-Response-Address", "rabbitmq://localhost/mt/host_app_bus_1?temporary=true");
    let request = with_headers("masstransit/raw-inherit", &[address, ("RequestId", GUID)]);
    let written = request.reply(from_handler("Shop.Status", r#"{"a":1}"#));
    assert_eq!((written.routing_key.as_str(), body(&written)), ("host_app_bus_1", json!({ "a": 1 })));
    assert_eq!(written.properties.content_type(), &Some("application/json".into()));
    let conversation = ("ConversationId", "ae2f0000-e90c-b3a4-e81c-08df6978d93a");
    assert_headers(&written, &[("RequestId", GUID), ("MT-MessageType", "urn:message:Shop:Status"), conversation]);
}

/// Wolverine's `HandlerPipeline` passes a response to the listener that is registered under its conversation id.
#[test]
fn a_reply_to_wolverine_names_its_request() {
    for name in ["wolverine/publish", "wolverine/masstransit-interop-publish"] {
        assert!(!Received::of(name).decoded.reply_to.unwrap().is_awaited, "{name}");
    }
    let request = with_headers("wolverine/publish", &[("reply-requested", "Shop.Status"), ("conversation-id", GUID)]);
    assert!(request.decoded.reply_to.as_ref().unwrap().is_awaited);
    let written = request.reply(from_handler("Shop.Status", "{}"));
    assert_eq!(written.routing_key.as_str(), "wolverine.response.91c4becb-4dbe-463e-bc07-a720f3def904");
    assert_headers(&written, &[("is-response", "true"), ("conversation-id", "08df6979-bed8-8e53-e268-b3a4f6480000")]);
}

#[test]
fn a_reply_to_nservicebus_has_that_intent_and_finds_its_saga() {
    let request = with_headers("nservicebus/send", &[("NServiceBus.OriginatingSagaId", GUID)]);
    let written = request.reply(from_handler("Shop.Status", "{}"));
    assert_eq!(written.routing_key.as_str(), "billing");
    let correlation = ("NServiceBus.CorrelationId", "3840be66-54ca-44aa-b54e-b53400996922");
    assert_headers(&written, &[("NServiceBus.MessageIntent", "Reply"), ("NServiceBus.SagaId", GUID), correlation]);
}

#[test]
fn wolverine_gets_a_reply_in_its_nservicebus_mode_and_on_a_named_broker() {
    let request = with_headers("wolverine/nservicebus-interop-publish", &[("reply-requested", "Shop.Status")]);
    assert!(request.decoded.reply_to.as_ref().unwrap().is_awaited);
    let written = request.reply(from_handler("Shop.Status", "{}"));
    assert_eq!(written.routing_key.as_str(), "wolverine.response.16b54ab8-8806-437b-a54e-e4c6c0aa1bb9");
    assert_headers(&written, &[("is-response", "true"), ("conversation-id", "08df6979-d3eb-4c20-e268-b3a4e84a0000")]);

    let reply_to = |uri| with_headers("wolverine/publish", &[("reply-uri", uri)]).decoded.reply_to;
    assert_eq!(&*reply_to("europe://queue/replies").unwrap().queue, "replies");
    assert_eq!(reply_to("europe://exchange/replies"), None);
}
