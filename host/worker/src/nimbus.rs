//! NimBus's platform messages, which the host answers without a handler, as NimBus's `StrictMessageHandler` does.

mod commands;
pub(crate) mod drain_requests;
pub(crate) mod replies;
pub(crate) mod resubmission;
pub mod routing_keys;
pub(crate) mod takeover;

use serde_json::{Value as Json, json};
use sprag_core::{
    action::ActionKind,
    format::nimbus,
    identity,
    ids::MessageId,
    machine::{self, Answer, Arrival, Claim, Known},
    message::{Delivery, MessageType, property},
    outcome::Outcome,
    seal::Seal,
    session_state::SessionState,
    time::Timestamp,
};
use sprag_engine::CommitError;
use tracing::warn;

use crate::{
    config::EndpointConfig,
    context::{ClaimContext, Live, Step},
    endpoint::Endpoint,
    fence::Fence,
    resolver::{Response, log_refusal, log_unanswered},
};

const HEARTBEAT: &str = "NimBus.Platform.Heartbeat";

#[derive(Debug, Clone, Copy)]
pub(crate) enum Request {
    Heartbeat,
    /// From NimBus's web application or its handoff client.
    Command(ActionKind),
    /// Asks for a message that an old NimBus version deferred in the broker.
    Continuation,
    /// NimBus scheduled it for an event that has been resolved since.
    StaleRetry,
}

impl Request {
    /// None: the delivery takes the ordinary processing path.
    pub(crate) fn recognize(config: &EndpointConfig, arrival: &Arrival, state: &SessionState) -> Option<Self> {
        let message = &arrival.message;
        if message.property(property::SIGNATURE).is_some() {
            return None;
        }
        let is_from = |name| message.text_property(nimbus::FROM).is_some_and(|from| from.eq_ignore_ascii_case(name));
        let has_resolver = config.resolver.is_some();
        let kind = match message.message_type() {
            MessageType::Event if message.text_property(property::MESSAGE_TYPE) == Some("ContinuationRequest") => {
                // Other producers use a `MessageType` property too.
                let is_routed = message.property(nimbus::TO).or(message.property(property::EVENT_ID)).is_some();
                return is_routed.then_some(Self::Continuation);
            }
            MessageType::Event if has_resolver && arrival.event_type.as_str().eq_ignore_ascii_case(HEARTBEAT) => {
                return Some(Self::Heartbeat);
            }
            MessageType::Retry if is_from("Retry") && nimbus::has_headers(message) => {
                return match state.block.as_ref().filter(|it| it.is_of(&arrival.event_id) || arrival.is_copy_of(it)) {
                    None => Some(Self::StaleRetry),
                    // The retry is unsigned and has a payload, so it needs the trust that a resubmission needs.
                    Some(block) if block.attempt == 0 && config.nimbus.commands => {
                        Some(Self::Command(ActionKind::Resubmit))
                    }
                    Some(_) => None,
                };
            }
            MessageType::Resubmission => ActionKind::Resubmit,
            MessageType::Skip => ActionKind::Skip,
            MessageType::HandoffCompleted => ActionKind::HandoffComplete,
            MessageType::HandoffFailed => ActionKind::HandoffFail,
            _ => return None,
        };
        if !is_from(nimbus::MANAGER) || nimbus::event_id(message).is_none() {
            return None;
        }
        if !has_resolver && !config.nimbus.commands {
            // No response can tell the sender, so the message is kept as an unsupported event.
            log_refusal(config, arrival, commands::DISABLED);
            return None;
        }
        Some(Self::Command(kind))
    }

    /// Acts on the request. This is repeatable; the caller commits the response and completes the delivery.
    async fn answer(
        self,
        endpoint: &Endpoint,
        fence: Fence<'_>,
        arrival: &Arrival,
        state: &SessionState,
    ) -> Result<Option<Response>, sprag_store::Error> {
        let (config, event) = (&endpoint.config, &arrival.event_id);
        match self {
            Self::Heartbeat => return Ok(Some(heartbeat(config, arrival, endpoint.now()))),
            Self::Command(kind) => return commands::apply(endpoint, fence, kind, arrival, state).await,
            Self::Continuation => {
                warn!(endpoint = %config.name, %event, "completed a legacy NimBus ContinuationRequest without a run; Sprag does not fetch messages that NimBus deferred in the broker");
            }
            Self::StaleRetry => {
                warn!(endpoint = %config.name, %event, "completed a NimBus RetryRequest without a run; its event no longer blocks the session");
            }
        }
        Response::current(config, arrival).await
    }
}

/// Answers and completes a request, also in a blocked session.
pub(crate) async fn handle(context: ClaimContext<'_>, request: Request, delivery: &Delivery, live: &mut Live) -> Step {
    let endpoint = context.endpoint;
    let Endpoint { config, rules, .. } = endpoint;
    // Under its own id, not that of the message that it refers to.
    let arrival = &Arrival::read(&config.source, delivery, &rules.seal, &config.formats);
    let known = Known {
        now: endpoint.now(),
        state: &live.state,
        state_changed: live.changed,
        answer: &Answer::default(),
        action: None,
        call: None,
        workflow: None,
        claim: Claim::Nobody,
        host_ended: 0,
        lease: machine::Lease::Off,
        too_large: None,
        former_blockers: &[],
    };
    let commit = |reply| context.commit_one(delivery, arrival, machine::acknowledge(rules, arrival, &known, reply));
    let fence = Fence { claim: context.claim, delivery };
    let mut result = match request.answer(endpoint, fence, arrival, known.state).await {
        Ok(response) => commit(response.and_then(|response| response.into_outgoing(config, arrival))).await,
        Err(sprag_store::Error::Fenced) => Err(CommitError::LockLost),
        Err(error) => Err(CommitError::Unavailable(error.to_string())),
    };
    if let Err(CommitError::Refused(why)) = &result {
        log_unanswered(config, arrival, why);
        result = commit(None).await;
    }
    match result {
        Ok(_) => {
            config.outbox.send_replace(());
            *live = Live::after(&known, arrival, &machine::acknowledge(rules, arrival, &known, None));
            Step::Settled
        }
        Err(CommitError::LockLost) => Step::LockLost,
        Err(error) => {
            endpoint.report_uncommitted(&error);
            Step::release(config.back_off)
        }
    }
}

fn heartbeat(config: &EndpointConfig, arrival: &Arrival, now: Timestamp) -> Response {
    let mut response = Response::new(arrival, Outcome::Completed, now);
    let probe = response.payload.as_deref().and_then(|text| serde_json::from_str(text).ok());
    let mut reply = probe.filter(Json::is_object).unwrap_or_else(|| json!({}));
    reply["ForwardReceivedTime"] = now.to_string().into();
    reply["BackwardSendTime"] = now.to_string().into();
    reply["Endpoint"] = config.name.as_str().into();
    reply["SdkVersion"] = concat!("sprag-", env!("CARGO_PKG_VERSION")).into();
    response.payload = Some(reply.to_string());
    response
}

/// Reads a delivery by the rules of the endpoint's topology.
pub(crate) fn read(config: &EndpointConfig, seal: &Seal, delivery: &Delivery) -> Arrival {
    let arrival = Arrival::read(&config.source, delivery, seal, &config.formats);
    trust_source_id(config, Arrival { on_nimbus_topology: config.nimbus.has_topology, ..arrival })
}

/// Identifies a copy that NimBus made by its `InboxMessageId`, so that the inbox records the original message.
/// The property is unsigned, so it counts only where senders are trusted with commands.
fn trust_source_id(config: &EndpointConfig, arrival: Arrival) -> Arrival {
    let message = &arrival.message;
    let is_from_nimbus = message.property(property::SIGNATURE).is_none() || arrival.is_nimbus_replay();
    if !config.nimbus.commands || !nimbus::has_headers(message) || !is_from_nimbus {
        return arrival;
    }
    let source = message.text_property(property::INBOX_MESSAGE_ID).map(MessageId::from);
    match identity::usable(source.as_ref()) {
        Ok(_) => Arrival { message_id: source, unusable: None, stands_for: None, ..arrival },
        Err(_) => arrival,
    }
}
