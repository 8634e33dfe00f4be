//! One outcome per event, for sends and calls alike, whichever messages and actions follow the first delivery.

mod calls;
mod expiry;
mod overlaps;
mod reopening;
mod rival_sends;
mod volatile_calls;

use std::time::Duration;

use sprag_api::call::{Answer, CallState, OpenCall};
use sprag_core::{
    call::CALLER,
    message::{Body, Message},
    retry::RetryPolicy,
    run::{End, Outgoing, StateWrite, UnitOfWork},
};
use sprag_runtime::RunInput;

use crate::world::{Bench, ENDPOINT, SOURCE, Setup, World, event, retries, until};

/// A running host whose successful runs each leave one state key and reply `run N`.
async fn start<F>(bench: Bench, setup: Setup, end: impl Fn(&RunInput, u32) -> F + Send + Sync + 'static) -> World
where
    F: Future<Output = End> + Send + 'static,
{
    World::start_with(bench, setup, move |input, number| {
        let end = end(&input, number);
        let mut unit = UnitOfWork::default();
        let key = format!("effect/{}/{number}", input.event_id);
        unit.writes.push(StateWrite { key, value: Some("x".into()), ttl: None });
        if input.message.reply_to.is_some() {
            let message = Message { body: Body::Data(format!("run {number}").into()), ..Message::default() };
            unit.outgoing.push(Outgoing { entity: CALLER.into(), message });
        }
        async move { (end.await, unit) }
    })
    .await
}

/// The numbers of the event's runs that have taken effect.
async fn effects(world: &World, event: &str) -> Vec<u32> {
    let prefix = format!("effect/{event}/");
    let keys = world.store.state_scan(&ENDPOINT.into(), &prefix, None, 100).await.expect("the store answers");
    keys.iter().map(|(key, _)| key[prefix.len()..].parse().expect("a run's number")).collect()
}

/// Retries that no test waits for.
pub(crate) fn slow_retries() -> Option<RetryPolicy> {
    let mut policy = retries(3)?;
    policy.schedule.base = Duration::from_secs(86_400);
    Some(policy)
}

fn message(setup: &Setup, event_id: &str) -> Message {
    event(if setup.sessions { "s" } else { "" }, event_id)
}

async fn try_call(world: &World, message: Message) -> sprag_api::Result<Box<dyn OpenCall>> {
    world.calls.call(&SOURCE.into(), None, &|_| true, message, None).await
}

/// Sends the message as a call if the back end has calls, and otherwise as an ordinary message.
async fn call_or_send(world: &World, message: Message) -> Option<Box<dyn OpenCall>> {
    if world.transport.call_support().is_none() {
        world.send(vec![message]).await;
        return None;
    }
    Some(try_call(world, message).await.expect("the call is accepted"))
}

/// The reply, the failure's kind, the status or the error, once it is no longer pending.
async fn answer(call: &mut dyn OpenCall) -> String {
    let mut text = String::new();
    until("the call is no longer pending", async || {
        text = match call.state().await {
            Ok(CallState::Answered(Answer::Completed(reply))) => {
                String::from_utf8_lossy(&reply.unwrap_or_default().body).into_owned()
            }
            Ok(CallState::Answered(Answer::Failed { failure, .. })) => failure.kind,
            Ok(CallState::Waiting(status)) => format!("{status:?}"),
            Err(sprag_api::Error::Conflict(_)) => "conflict".to_owned(),
            Err(error) => panic!("{error}"),
        };
        text != "Pending"
    })
    .await;
    text
}

async fn assert_answer(call: &mut Option<Box<dyn OpenCall>>, expected: &str) {
    if let Some(call) = call {
        assert_eq!(answer(&mut **call).await, expected);
    }
}
