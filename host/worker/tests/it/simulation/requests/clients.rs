//! The applications. They send and call as the clients do over HTTP, and record every response.

use std::time::Duration;

use sprag_api::{
    Error, Result,
    call::{Answer, CallState, CallStatus, OpenCall},
};
use sprag_applications::CallService;
use sprag_core::message::{Body, Message, Value, property};
use sprag_transport::MessageSender as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    Requests,
    handler::NAME_HEADER,
    plan::Request,
    record::{Location, Reading, Response},
};
use crate::{
    simulation::{cluster::Cluster, random::millis, trace::Step},
    world::SOURCE,
};

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Returns when the request is acknowledged or refused, or cannot safely be repeated.
pub(super) async fn submit(scenario: &Requests, cluster: &Cluster, request: &Request) {
    sleep(request.delay).await;
    let Request { name, session, event_type, .. } = request;
    loop {
        let host = cluster.any_host().await;
        let verb = if request.is_call { "calls" } else { "sends" };
        let text = format_args!("{verb} {name} ({event_type} in session {session}) through {}", host.process.name);
        let began = scenario.trace.log("client", text);
        if request.is_call {
            let response = host.process.run(post(&host.calls, request)).await;
            if let Some((response, location)) = response.ok().and_then(read_status) {
                scenario.record.update(&request.id, |it| it.locations.extend(location.map(|it| (name.clone(), it))));
                return record_reading(scenario, request, began, response);
            }
        } else {
            let sent = host.process.run(host.storage.broker.send(&SOURCE.into(), vec![message(request)])).await;
            if let Ok(result) = sent {
                result.expect("the broker takes the message");
                return scenario.record.update(&request.id, |it| it.is_accepted = true);
            }
            if !scenario.plan.has_inbox {
                return;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Keeps reading a call's `Location`, also after its answer, to see whether that changes.
pub(super) async fn follow(scenario: &Requests, cluster: &Cluster, request: &Request) {
    let began = Instant::now();
    loop {
        sleep(Duration::from_millis(100) + millis(&[(1, 400)]) + began.elapsed() / 8).await;
        read_answer(scenario, cluster, request).await;
    }
}

pub(super) async fn read_last_answer(scenario: &Requests, cluster: &Cluster, request: &Request) {
    while !read_answer(scenario, cluster, request).await {
        sleep(RETRY_DELAY).await;
    }
}

/// Returns false if the host did not respond.
async fn read_answer(scenario: &Requests, cluster: &Cluster, request: &Request) -> bool {
    let location = scenario.record.update(&request.id, |it| it.locations.get(&request.name).cloned());
    let Some(location) = location else { return true };
    let host = cluster.any_host().await;
    let began = scenario.trace.step();
    let response = host.process.run(get(&host.calls, &location)).await;
    let Some((response, _)) = response.ok().and_then(|it| read_status(it.map(|it| (it, None)))) else { return false };
    record_reading(scenario, request, began, response);
    true
}

fn record_reading(scenario: &Requests, request: &Request, began: Step, response: Response) {
    let name = &request.name;
    let previous = scenario.record.update(&request.id, |it| Some(it.readings.get(name)?.last()?.response.clone()));
    if previous.as_ref() != Some(&response) {
        scenario.trace.log("client", format_args!("{name} reads {response:?}"));
    }
    scenario.record.update(&request.id, |it| {
        it.is_accepted |= response != Response::Conflict;
        it.readings.entry(name.clone()).or_default().push(Reading { began, ended: scenario.trace.step(), response });
    });
}

/// `None` for a 503, after which a client tries again.
fn read_status(result: Result<(Response, Option<Location>)>) -> Option<(Response, Option<Location>)> {
    match result {
        Ok(response) => Some(response),
        Err(Error::Conflict(_)) => Some((Response::Conflict, None)),
        Err(Error::Unavailable(_)) => None,
        Err(error) => panic!("a valid call is refused: {error}"),
    }
}

fn message(request: &Request) -> Message {
    let mut message = Message {
        message_id: Some(request.id.as_str().into()),
        session_id: Some(request.session.into()),
        body: Body::Data(request.id.clone().into()),
        time_to_live: request.expires.then_some(Duration::from_millis(1)),
        ..Message::default()
    };
    message.set_property(property::EVENT_TYPE_ID, Value::string(request.event_type));
    message.set_property(NAME_HEADER, Value::string(request.name.as_str()));
    message
}

/// `POST /api/call/ENTITY`. The location is returned with an answer too, so that the caller can read it again.
async fn post(calls: &CallService, request: &Request) -> Result<(Response, Option<Location>)> {
    let deadline = Instant::now() + request.timeout;
    let mut call = calls.call(&SOURCE.into(), None, &|_| true, message(request), None).await?;
    let mut state = call.state().await?;
    while state == CallState::Waiting(CallStatus::Pending) && timeout_at(deadline, call.changed()).await.is_ok() {
        state = call.state().await?;
    }
    if matches!(state, CallState::Waiting(_)) {
        call.sync().await?;
    }
    Ok((response(state), Some(location(&*call))))
}

/// `GET` of a call's `Location`, without waiting.
async fn get(calls: &CallService, location: &Location) -> Result<Response> {
    let mut call =
        calls.open_call(&SOURCE.into(), None, &|_| true, location.id.clone(), location.request.clone()).await?;
    Ok(response(call.state().await?))
}

fn location(call: &dyn OpenCall) -> Location {
    Location { id: call.message_id().clone(), request: call.request().cloned() }
}

fn response(state: CallState) -> Response {
    match state {
        CallState::Waiting(_) => Response::Waiting,
        CallState::Answered(Answer::Completed(reply)) => {
            Response::Completed(String::from_utf8_lossy(&reply.unwrap_or_default().body).into_owned())
        }
        CallState::Answered(Answer::Failed { failure, .. }) => {
            Response::Failed { kind: failure.kind.to_string(), text: failure.text.to_string() }
        }
    }
}
