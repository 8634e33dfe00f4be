//! Compares what a handler passes on, and what its requester is told, with the messages of the frameworks' consumers.

use sprag_core::{
    format::{Notice, Requester},
    outcome::{Failure, Outcome},
};

use super::*;

const WOLVERINE_REQUEST_BYTES: [u8; 16] =
    [0x87, 0x6d, 0xdf, 0x08, 0x91, 0x16, 0xf1, 0x97, 0x72, 0x0d, 0x6b, 0x6b, 0x47, 0x6e, 0, 0];

fn from_consumer(name: &str) -> Json {
    case(&format!("sagas/{name}"), "outbound")["message"].take()
}

fn event() -> Message {
    from_handler("Depot.Events.LabelPrinted", "{}")
}

/// A captured message with other members in its envelope.
fn with_members(name: &str, members: &Json) -> Received {
    let mut message = case(name, "inbound")["message"].take();
    let mut body = envelope(&message);
    body.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    message["body"] = body.to_string().into();
    Received::new(&message, &FormatConfig::default())
}

fn requester(request: &Received) -> Option<Requester> {
    Requester::of(&request.message, &request.decoded)
}

fn notify(request: &Received, failure: Option<&Failure>) -> Outbound {
    let requester = requester(request).unwrap();
    let to = Some(Arc::clone(&requester.address.queue));
    let mut message = Message { message_id: Some("notice".into()), to, ..Message::default() };
    request.context(|context| requester.write(&mut message, Notice { failure, has_payload: true }, context));
    outbound(&message, &RoutingKey::reply_queue()).unwrap()
}

#[test]
fn a_wolverine_event_keeps_its_tenant_and_saga() {
    let written = Received::of("sagas/wolverine-tenant").publish(event(), PublishFormat::Wolverine);
    assert_headers(
        &written,
        &[("tenant-id", text(&from_consumer("wolverine-tenant-event")["headers"]["tenant-id"][1]))],
    );
    assert_eq!(header(&written, "saga-id"), None);

    let command = Received::of("sagas/wolverine-saga-command");
    let written = command.publish(event(), PublishFormat::Wolverine);
    assert_headers(&written, &[("saga-id", "0299172e-3cc6-47c5-8b24-151810c72a03"), ("tenant-id", "*DEFAULT*")]);
    assert_eq!(header(&written, "is-response"), None);

    let mut own = event();
    own.set_property("tenant-id", Value::string("south"));
    assert_headers(&command.publish(own, PublishFormat::Wolverine), &[("tenant-id", "south")]);
}

#[test]
fn a_masstransit_event_keeps_its_custom_headers_and_names_its_initiator() {
    let expected = from_consumer("masstransit-tenant-event");
    let written = Received::of("sagas/masstransit-tenant").publish(event(), PublishFormat::MassTransit);
    for member in ["headers", "initiatorId"] {
        assert_eq!(body(&written)[member], envelope(&expected)[member], "{member}");
    }
    assert_headers(&written, &[("tenant", "north")]);
    assert_eq!(header(&written, "x-dotnet-pub-seq-no"), None);
}

/// The order is that of `TransferConsumeContextHeaders`.
#[test]
fn the_initiator_is_the_correlation_id_or_the_request_id_or_nothing() {
    let initiator = |cause: Received| body(&cause.publish(event(), PublishFormat::MassTransit))["initiatorId"].take();
    assert_eq!(initiator(Received::of("sagas/masstransit-saga-command")), "bf720b1a-ec8b-4a27-a1f9-2b0b9a5b39a1");
    assert_eq!(initiator(Received::of("sagas/masstransit-saga-request")), "762ff95c-f13b-431c-9ad9-a9dfc978821d");
    assert_eq!(initiator(with_members("sagas/masstransit-saga-request", &json!({ "requestId": null }))), Json::Null);
}

#[test]
fn inherited_headers_keep_their_types_and_give_way_to_the_handlers() {
    let custom = json!({ "roles": ["a", "b"], "rate": 0.5, "user": { "id": 7 }, "CC": "payroll" });
    let mut headers = custom.clone();
    for name in ["tenant", "MT-Redelivery-Count", "EventId", "SpragSchedule", "traceparent"] {
        headers[name] = "of the cause".into();
    }
    let mut own = event();
    own.set_property("Tenant", Value::string("south"));
    let cause = with_members("sagas/masstransit-tenant", &json!({ "headers": headers }));
    let written = cause.publish(own, PublishFormat::MassTransit);
    let mut expected = custom;
    expected["Tenant"] = "south".into();
    assert_eq!(body(&written)["headers"], expected);
    // RabbitMQ would route by `CC`.
    assert_eq!((header(&written, "CC"), header(&written, "tenant")), (None, None));
}

#[test]
fn raw_masstransit_passes_on_only_its_custom_transport_headers() {
    let cause = with_headers("masstransit/raw-inherit", &[("x-tenant", "north"), ("RequestId", GUID)]);
    let written = cause.publish(event(), PublishFormat::MassTransit);
    assert_eq!(body(&written)["headers"], json!({ "x-tenant": "north" }));
    assert_headers(&written, &[("x-tenant", "north")]);
}

#[test]
fn another_format_inherits_nothing() {
    for format in [PublishFormat::Plain, PublishFormat::BareWire, PublishFormat::Wolverine] {
        assert_eq!(header(&Received::of("sagas/masstransit-tenant").publish(event(), format), "tenant"), None);
    }
    let written = Received::of("sagas/wolverine-tenant").publish(event(), PublishFormat::MassTransit);
    assert_eq!((header(&written, "tenant-id"), &body(&written)["headers"]), (None, &json!({})));
}

#[test]
fn a_fault_equals_masstransits_own_without_a_stack_trace_or_host() {
    let captured = from_consumer("masstransit-fault");
    let failure = Failure::new("System.InvalidOperationException", "no price\n    at price (/src/secret.js:3:9)");
    let written = notify(&Received::of("sagas/masstransit-saga-request"), Some(&failure));
    assert_eq!(written.routing_key.as_str(), captured["exchange"]);
    assert_eq!(written.properties.content_type(), properties(&captured).content_type());
    let (actual, expected) = (body(&written), envelope(&captured));
    for member in ["requestId", "correlationId", "conversationId", "initiatorId", "messageType", "headers"] {
        assert_eq!(actual[member], expected[member], "{member}");
    }
    for path in
        ["faultedMessageId", "faultMessageTypes", "message", "exceptions/0/exceptionType", "exceptions/0/message"]
    {
        let pointer = format!("/message/{path}");
        assert_eq!(actual.pointer(&pointer).unwrap(), expected.pointer(&pointer).unwrap(), "{path}");
    }
    assert_eq!(actual["message"]["faultId"], actual["messageId"]);
    assert_eq!(actual["message"]["timestamp"], NOW.to_string());
    assert!(!actual.to_string().contains("secret.js") && actual["message"].get("host").is_none(), "{actual}");
}

#[test]
fn a_fault_prefers_the_fault_address_and_has_the_form_of_its_request() {
    let failure = Failure::new("declined", "no");
    let request = with_members("sagas/masstransit-saga-request", &json!({ "faultAddress": "queue:faults" }));
    assert_eq!(notify(&request, Some(&failure)).routing_key.as_str(), "faults");

    let types = ("MT-MessageType", "urn:message:Shop:Paid;urn:message:Shop:IEvent");
    let raw =
        with_headers("masstransit/raw-inherit", &[types, ("MT-Fault-Address", "queue:faults"), ("RequestId", GUID)]);
    let written = notify(&raw, Some(&failure));
    let fault = "urn:message:MassTransit:Fault";
    let types = format!("{fault}[[Shop:Paid]];{fault}[[Shop:IEvent]];{fault}");
    assert_headers(&written, &[("MT-MessageType", &types), ("RequestId", GUID)]);
    assert_eq!(body(&written)["message"], serde_json::from_slice::<Json>(&raw.payload()).unwrap());
}

#[test]
fn only_a_sender_that_waits_is_a_requester() {
    for name in ["sagas/masstransit-saga-command", "sagas/wolverine-saga-command", "barewire/request"] {
        assert_eq!(requester(&Received::of(name)), None, "{name}");
    }
    let mut of_barewire = case("sagas/masstransit-saga-request", "inbound")["message"].take();
    of_barewire["properties"]["reply_to"] = "amq.gen-1".into();
    assert_eq!(requester(&Received::new(&of_barewire, &FormatConfig::default())), None);

    let masstransit = requester(&Received::of("sagas/masstransit-saga-request")).unwrap();
    assert!(!masstransit.wants_acknowledgement() && !masstransit.is_answered_by(Outcome::Unsupported));
    let wolverine = requester(&with_headers("wolverine/publish", &[("reply-requested", "Shop.Status")])).unwrap();
    assert!(!wolverine.wants_acknowledgement() && wolverine.is_answered_by(Outcome::Unsupported));
}

#[test]
fn an_acknowledgement_equals_wolverines_own() {
    let (request, captured) = (Received::of("sagas/wolverine-invoke"), from_consumer("wolverine-acknowledgement"));
    let (written, expected) = (notify(&request, None), properties(&captured));
    assert_eq!(written.routing_key.as_str(), captured["routing_key"]);
    assert_eq!(written.properties.kind(), expected.kind());
    assert_eq!(written.properties.content_type(), expected.content_type());
    assert_eq!(written.properties.correlation_id(), expected.correlation_id());
    for name in ["conversation-id", "wolverine-protocol-version", "is-response"] {
        assert_eq!(header(&written, name).as_deref(), captured["headers"][name][1].as_str(), "{name}");
    }
    let bytes = BASE64_STANDARD.decode(text(&captured["body_base64"])).unwrap();
    assert_eq!((&bytes[..16], bytes.len()), (&WOLVERINE_REQUEST_BYTES[..], written.body.len()));
    assert_eq!(written.body, [&bytes[..16], b"2027-01-03T09:08:44.7740000+00:00"].concat());
    assert_eq!(header(&request.reply(event()), "is-response"), None);
}

/// The body is that of `FailureAcknowledgement.Write`.
#[test]
fn a_failure_acknowledgement_has_the_requests_id_and_the_error() {
    let written = notify(&Received::of("sagas/wolverine-invoke"), Some(&Failure::new("declined", "too heavy")));
    assert_eq!(written.properties.kind(), &Some("Wolverine.Runtime.RemoteInvocation.FailureAcknowledgement".into()));
    assert_eq!(written.body, [&WOLVERINE_REQUEST_BYTES[..], b"declined: too heavy"].concat());
    assert_headers(&written, &[("conversation-id", "08df6d87-1691-97f1-720d-6b6b476e0000")]);
}
