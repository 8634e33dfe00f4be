//! The HTTP form of calls and queries: the message of a request, and the response with its answer.

use axum::{
    Json,
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sprag_api::{
    call::{
        Answer, BODY_DIFFERS_HEADER, CALLER, CallAccepted, CallRequest, REPEATED_HEADER, REPLY_TYPE_HEADER, Repeat,
        Reply,
    },
    mask::{HIDDEN, Masks},
};
use sprag_core::{
    ids::{EndpointName, SessionId},
    input::json,
    message::{Body, Message, Trace, property},
    outcome::{Failure, Outcome},
};
use sprag_endpoints::{DataMask, MaskBudget, MessageMasking};
use sprag_server::{
    access::{Access, Role},
    problem::{BAD_REQUEST, Problem},
    wire::NewMessage,
};

const HANDLER_FAILED: (StatusCode, &str) = (StatusCode::UNPROCESSABLE_ENTITY, "SPR0230");
/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The handler chooses the content type, so a reply may be HTML. `sandbox` gives it an origin of its own.
const REPLY_POLICY: &str = "sandbox; default-src 'none'; frame-ancestors 'none'";

/// The response to a call or a query whose message did not complete (RFC 9457).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailureProblem {
    #[serde(flatten)]
    pub problem: Problem,
    /// A host-defined kind, such as `timeout` or `discarded`, or one that the handler chose.
    pub kind: String,
    pub text: String,
    pub outcome: Outcome,
}

/// Builds the message of a call or a query, with the reply-to address `$caller`.
pub(super) fn read_message(request: CallRequest, headers: &HeaderMap, body: Bytes) -> Result<Message, Problem> {
    let invalid = |text: String| Problem::new(BAD_REQUEST, text);
    let content_type = headers.get(header::CONTENT_TYPE).map(|value| value.to_str().map(str::to_owned)).transpose();
    let properties = request.headers.as_deref().map(json::from_str).transpose();
    let message = NewMessage {
        event_type: Some(request.event_type),
        id: request.id,
        session: request.session,
        correlation_id: request.correlation_id,
        content_type: content_type.map_err(|_| invalid("the Content-Type header is not ASCII".to_owned()))?,
        headers: properties
            .map_err(|error| invalid(format!("invalid `headers`: {}", json::cause(&error))))?
            .unwrap_or_default(),
        reply_to: Some(CALLER.to_owned()),
        ..NewMessage::default()
    };
    let body = if body.is_empty() { Body::None } else { Body::Data(body) };
    Ok(Message { body, ..message.into_message().map_err(invalid)? })
}

/// The request's W3C trace context, if it has a valid one.
pub(super) fn read_trace(headers: &HeaderMap) -> Option<Trace> {
    let text = |name: &str| headers.get(name)?.to_str().ok().map(str::to_owned);
    let trace = Trace { traceparent: text(property::TRACEPARENT)?, tracestate: text(property::TRACESTATE) };
    trace.id().is_some().then_some(trace)
}

/// 200 with the reply, 204 without one, or 422 with the failure.
pub(super) fn respond(answer: Answer) -> Response {
    match answer {
        Answer::Completed(Some(reply)) => respond_with_reply(reply),
        Answer::Completed(None) => StatusCode::NO_CONTENT.into_response(),
        Answer::Failed { failure: Failure { kind, text }, outcome } => {
            let problem = Problem::new(HANDLER_FAILED, format!("{kind}: {text}"));
            let body = Json(FailureProblem { problem, kind, text, outcome });
            (HANDLER_FAILED.0, [(header::CONTENT_TYPE, "application/problem+json")], body).into_response()
        }
    }
}

/// An operator could otherwise read masked fields with a query, or in the answer to an application's call.
pub(super) fn is_masked_for(access: &Access, masking: &MessageMasking) -> bool {
    access.role == Role::Operator && !masking.masks().is_empty()
}

/// A reply can be the result or the progress of a workflow, so the values of the session's workflows are hidden too.
pub(super) async fn mask(
    access: &Access,
    masking: &MessageMasking,
    endpoint: &EndpointName,
    session: Option<&SessionId>,
    answer: Answer,
) -> Result<Answer, Problem> {
    match answer {
        Answer::Completed(Some(reply)) if is_masked_for(access, masking) => {
            let mut reply = mask_reply(masking.masks(), reply);
            let mask = DataMask::of_session(masking, endpoint, session, &mut MaskBudget::for_detail()).await?;
            if let Some(body) = mask.hide_copies(&reply.body) {
                reply.body = body.into();
            }
            Ok(Answer::Completed(Some(reply)))
        }
        answer => Ok(answer),
    }
}

fn mask_reply(masks: &Masks, reply: Reply) -> Reply {
    let view = masks.view_value(reply.body.clone());
    match view.body {
        _ if view.masked.is_empty() => reply,
        Some(body) => Reply { body: body.into(), ..reply },
        None => Reply { body: HIDDEN.into(), content_type: Some("text/plain".to_owned()), ..reply },
    }
}

fn respond_with_reply(Reply { event_type, content_type, body }: Reply) -> Response {
    // Without a content type it is application/octet-stream.
    let mut response = body.into_response();
    let headers = response.headers_mut();
    // The runtime rejects control characters, and a header can hold all others.
    if let Some(content_type) = content_type.and_then(|text| HeaderValue::try_from(text).ok()) {
        headers.insert(header::CONTENT_TYPE, content_type);
    }
    if let Some(event_type) = event_type {
        headers.insert(REPLY_TYPE_HEADER, encoded_header(&event_type));
    }
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(REPLY_POLICY));
    response
}

/// Tells the caller that the response is about an earlier request.
pub(super) fn mark_repeat(headers: &mut HeaderMap, repeat: Repeat) {
    headers.insert(REPEATED_HEADER, HeaderValue::from_static("true"));
    if let Some(differs) = repeat.body_differs {
        headers.insert(BODY_DIFFERS_HEADER, HeaderValue::from_static(if differs { "true" } else { "false" }));
    }
}

/// The OpenAPI request body of [`read_message`].
pub(super) fn describe_body(_: &mut SchemaGenerator) -> Value {
    let content = json!({ "*/*": { "schema": {} }, "application/json": { "schema": {} } });
    json!({ "description": "The message's body", "required": false, "content": content })
}

fn describe_header(description: &str) -> Value {
    json!({ "description": description, "schema": { "type": "string" } })
}

/// The OpenAPI responses of [`respond`].
fn describe_answer(schemas: &mut SchemaGenerator, _: &Method) -> Value {
    json!({
        "200": {
            "description": "The handler's reply, with its content type",
            "headers": { "Sprag-Reply-Type": describe_header("The reply's type, percent-encoded") },
            "content": { "*/*": { "schema": {} } },
        },
        "204": { "description": "The handler completed without a reply" },
        "422": {
            "description": "The message failed, or was discarded or skipped",
            "content": { "application/problem+json": { "schema": schemas.subschema_for::<FailureProblem>() } },
        },
    })
}

/// Adds what only a query has: its tag, and 304.
pub(super) fn describe_query(schemas: &mut SchemaGenerator, method: &Method) -> Value {
    let mut responses = describe_answer(schemas, method);
    responses["304"] = json!({ "description": "The answer still has a tag that `If-None-Match` lists" });
    for status in ["200", "204", "304", "422"] {
        responses[status]["headers"]["ETag"] = describe_header("Identifies the answer, for `If-None-Match`");
        responses[status]["headers"]["Sprag-ETag"] = describe_header("The same tag, for proxies that remove `ETag`");
    }
    responses
}

/// Adds what only a call has: 202, and the headers for its id and for a repeat.
pub(super) fn describe_call(schemas: &mut SchemaGenerator, method: &Method) -> Value {
    let mut responses = describe_answer(schemas, method);
    responses["202"] = json!({
        "description": "The message is stored, but has no answer yet",
        "headers": { "Location": describe_header("Where to wait for the answer") },
        "content": { "application/json": { "schema": schemas.subschema_for::<CallAccepted>() } },
    });
    for status in ["200", "202", "204", "422"] {
        let headers = &mut responses[status]["headers"];
        headers["Sprag-Message-Id"] = describe_header("The call's id, percent-encoded");
        headers["Sprag-Repeated"] = describe_header("`true` if this is the answer to an earlier request with the id");
        headers["Sprag-Body-Differs"] = describe_header("For a repeat: `true` if the earlier request had another body");
    }
    responses
}

pub(super) fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

pub(super) fn encoded_header(text: &str) -> HeaderValue {
    HeaderValue::try_from(percent_encode(text)).expect("percent-encoded text is ASCII")
}
