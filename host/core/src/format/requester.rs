//! Tells a framework's requester how its request has ended, where no reply does: MassTransit's `Fault<T>`, and
//! Wolverine's `Acknowledgement` and `FailureAcknowledgement`.

use bytes::Bytes;
use serde_json::json;

use super::{
    Decoded, Format, ReplyTo,
    ids::{guid, parse_guid},
    input::{Input, is_from_handler},
    json, masstransit,
    publish::{Output, PublishContext},
    wolverine,
};
use crate::{
    message::{Body, Message, Value, property},
    outcome::{Failure, Outcome},
};

const FAULT: &str = "urn:message:MassTransit:Fault";
const ACKNOWLEDGEMENT: &str = "Wolverine.Runtime.RemoteInvocation.Acknowledgement";
const FAILURE_ACKNOWLEDGEMENT: &str = "Wolverine.Runtime.RemoteInvocation.FailureAcknowledgement";

/// The sender of a request, who expects a notice of some of its outcomes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requester {
    pub address: ReplyTo,
    framework: Framework,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Framework {
    MassTransit,
    Wolverine { wants_acknowledgement: bool },
}

/// The content of a notice.
#[derive(Debug, Clone, Copy)]
pub struct Notice<'a> {
    /// `None` for a success.
    pub failure: Option<&'a Failure>,
    /// Whether a `Fault<T>` repeats the request's payload.
    pub has_payload: bool,
}

impl Requester {
    /// `None` if the sender expects no notice.
    pub fn of(request: &Message, decoded: &Decoded) -> Option<Self> {
        let (address, framework) = if decoded.format == Format::Wolverine {
            let wants_acknowledgement = wolverine::wants_acknowledgement(request);
            let address = decoded.reply_to.as_ref().filter(|address| address.is_awaited || wants_acknowledgement)?;
            (address.clone(), Framework::Wolverine { wants_acknowledgement })
        } else if masstransit::is_sender(request, decoded) && request.reply_to.is_none() {
            // BareWire's client uses the same envelope, but sets the reply-to field. It would read a fault as its reply.
            (masstransit::fault_address(request, decoded)?, Framework::MassTransit)
        } else {
            return None;
        };
        (!is_from_handler(request)).then_some(Self { address, framework })
    }

    /// Whether the requester stops waiting with this outcome. MassTransit sends no fault for a type without a consumer,
    /// because another endpoint may answer the same request.
    pub fn is_answered_by(&self, outcome: Outcome) -> bool {
        outcome.is_final() && !(outcome == Outcome::Unsupported && self.framework == Framework::MassTransit)
    }

    /// Whether a success needs a notice. Otherwise the requester waits for the handler's reply.
    pub fn wants_acknowledgement(&self) -> bool {
        self.framework == Framework::Wolverine { wants_acknowledgement: true }
    }

    /// Writes the notice into `message`, which has only its id and addresses. The context's cause is the request.
    pub fn write(&self, message: &mut Message, notice: Notice<'_>, context: &PublishContext<'_>) -> Result<(), String> {
        message.set_property(property::HOP_COUNT, Value::Long(1));
        match (self.framework, notice.failure) {
            (Framework::Wolverine { .. }, failure) => write_acknowledgement(message, failure, context),
            (Framework::MassTransit, Some(failure)) => {
                let decoded = Decoded { reply_to: Some(self.address.clone()), ..context.decoded_cause.clone() };
                write_fault(
                    message,
                    failure,
                    notice.has_payload,
                    &PublishContext { decoded_cause: &decoded, ..*context },
                )
            }
            (Framework::MassTransit, None) => Err("MassTransit has no acknowledgement".into()),
        }
    }
}

fn set_type(message: &mut Message, name: &str) {
    message.subject = Some(name.into());
    message.set_property(property::EVENT_TYPE_ID, Value::string(name));
}

/// The body is the request's id as `Guid.ToByteArray` writes it, followed by the time or the error.
fn write_acknowledgement(
    message: &mut Message,
    failure: Option<&Failure>,
    context: &PublishContext<'_>,
) -> Result<(), String> {
    let request_id = wolverine::request_id(context.cause).and_then(parse_guid);
    let mut id = request_id.ok_or("the request's message id is not a GUID")?;
    for field in [0..4, 4..6, 6..8] {
        id[field].reverse();
    }
    let (name, text) = match failure {
        Some(failure) => (FAILURE_ACKNOWLEDGEMENT, format!("{}: {}", failure.kind, failure.summary())),
        None => (ACKNOWLEDGEMENT, context.now.to_string().replace('Z', "0000+00:00")),
    };
    set_type(message, name);
    message.content_type = Some("binary/wolverine".into());
    message.body = Body::Data([&id[..], text.as_bytes()].concat().into());
    wolverine::write(&mut Output::new(message, context, true)?)?;
    // Wolverine passes these two types to the waiting caller through handlers of their own.
    message.properties.remove(wolverine::IS_RESPONSE);
    Ok(())
}

/// Unlike MassTransit's own fault, it has no stack trace and does not describe the host.
fn write_fault(
    message: &mut Message,
    failure: &Failure,
    has_payload: bool,
    context: &PublishContext<'_>,
) -> Result<(), String> {
    let PublishContext { cause: request, decoded_cause: decoded, .. } = *context;
    let urns = masstransit::declared_urns(request, decoded);
    // A semicolon would split the list of types.
    let names = urns.iter().filter_map(|urn| urn.strip_prefix(masstransit::URN_PREFIX).filter(|it| !it.contains(';')));
    let types = Vec::from_iter(names.map(|name| format!("{FAULT}[[{name}]]")).chain([FAULT.to_owned()]));
    set_type(message, &types.join(";"));

    let mut output = Output::new(message, context, true)?;
    let fault = json!({
        "faultId": guid(output.id.as_str()),
        "faultedMessageId": output.cause_value(&["messageId", masstransit::MESSAGE_ID]).as_deref().map(guid),
        "timestamp": context.now.to_string(),
        "exceptions": [{ "exceptionType": failure.kind, "message": failure.summary(), "source": "Sprag" }],
        "faultMessageTypes": urns,
    });
    let payload: Option<Bytes> = decoded.payload.clone().or_else(|| Input::new(request, false).body().ok().cloned());
    let payload = payload.as_deref().filter(|_| has_payload).and_then(|bytes| json::validate(bytes).ok());
    output.payload = json::wrap(&fault, "message", payload.unwrap_or("null"))?.into();
    masstransit::write(&mut output)?;
    // The request's type could make the first name too long for a broker's subject.
    output.set_type("MassTransit.Fault");
    Ok(())
}
