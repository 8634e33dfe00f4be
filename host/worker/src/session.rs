//! The loop that holds a session: its messages one after another, and what is parked in it before anything newer.

use std::{
    slice,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use sprag_core::{
    action::{Action, ActionKind},
    machine::{self, Arrival},
    message::{Delivery, Origin},
    session_state::SessionState,
};
use sprag_transport::{Error, Held, Parked, Session, Settlement};
use tokio::time::Instant;
use tracing::{debug, error, warn};

use crate::{
    delivery::{self, Live, Step},
    endpoint::Endpoint,
    intake::Pass,
    signal::Counters,
    trace::Ending,
    unreadable,
};

/// Pause before a session whose parked messages are not what they can be is looked at again.
const STRANGE_PAUSE: Duration = Duration::from_secs(30);
/// How long a receive must stay empty before counted parked messages are taken to be missing.
const SECOND_LOOK: Duration = Duration::from_secs(5);
/// Pause before parked messages that somebody else holds are tried again.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// How long a session keeps its slot while the endpoint has no free one.
const TURN: Duration = Duration::from_secs(2);
/// How often a drain checks whether an operator wants to skip some of it.
const SKIP_CHECK: Duration = Duration::from_millis(100);
/// An older skip does not pause a drain: its control message may be lost.
const SKIP_WAIT: Duration = Duration::from_secs(60);

/// Serves a session until it has nothing more to do, then gives it back.
pub(crate) async fn hold(endpoint: Arc<Endpoint>, session: Arc<dyn Session>, pass: Pass) {
    let renewed = endpoint.renewals.session(&session);
    let pause = serve(&endpoint, &session, &pass).await;
    drop(renewed);
    if let Err(error) = session.release(pause).await {
        debug!(endpoint = %endpoint.config.name, session = %session.id(), %error, "the session could not be given back; its lock will lapse");
    }
}

/// Answers for how long nobody should be offered the session.
async fn serve(endpoint: &Endpoint, session: &Arc<dyn Session>, pass: &Pass) -> Duration {
    let mut live = match read_state(endpoint, session).await {
        Ok(state) => Live { state, changed: false },
        Err(pause) => return pause,
    };
    // A session that never runs dry lets the others have their turn.
    let since = Instant::now();
    while may_go_on(endpoint, pass) && since.elapsed() < endpoint.lock_duration && !must_yield(endpoint, since, TURN) {
        let began = Instant::now();
        let delivery = match session.receive(Duration::ZERO).await {
            Ok(Some(delivery)) => delivery,
            Ok(None) => return Duration::ZERO,
            Err(error) => return lost(endpoint, session, &error),
        };
        endpoint.has_received(slice::from_ref(&delivery), began);
        if let Some(pause) = settle_one(endpoint, session, pass, &mut live, &delivery).await {
            return pause;
        }
    }
    Duration::ZERO
}

/// Looked at before each message is taken, so that none is taken that may not run (case A14).
fn may_go_on(endpoint: &Endpoint, pass: &Pass) -> bool {
    !endpoint.is_stopping() && endpoint.config.intake.admits(pass)
}

fn must_yield(endpoint: &Endpoint, since: Instant, turn: Duration) -> bool {
    endpoint.is_saturated.load(Ordering::Relaxed) && since.elapsed() >= turn
}

async fn read_state(endpoint: &Endpoint, session: &Arc<dyn Session>) -> Result<SessionState, Duration> {
    let bytes = session.state().await.map_err(|error| lost(endpoint, session, &error))?;
    match SessionState::from_bytes(bytes.as_deref()) {
        Ok(state) => {
            endpoint.config.unreadable.forget(session.id());
            Ok(state)
        }
        Err(error) => unreadable::mended(endpoint, session, &error).await,
    }
}

/// The session cannot be used any more: one line, and the loop lets go of it.
fn lost(endpoint: &Endpoint, session: &Arc<dyn Session>, error: &Error) -> Duration {
    if matches!(error, Error::LockLost) {
        Counters::add(&endpoint.counters.lock_lost);
    }
    warn!(endpoint = %endpoint.config.name, session = %session.id(), %error, "releasing the session after an error");
    endpoint.config.back_off
}

/// Handles one delivery, with the drain that must come before it. None: go on with the next.
async fn settle_one(
    endpoint: &Endpoint,
    session: &Arc<dyn Session>,
    pass: &Pass,
    live: &mut Live,
    delivery: &Delivery,
) -> Option<Duration> {
    let mut again = false;
    loop {
        let (step, traced) = delivery::handle(endpoint, Some(session), pass, live, delivery, again).await;
        match step {
            Step::Settled | Step::Postponed => return None,
            Step::LockLost => return Some(endpoint.config.back_off),
            Step::GiveBack { settlement, pause } => {
                give_back(endpoint, session, delivery, settlement, traced).await;
                return Some(pause);
            }
            Step::Drain => {
                if let Err(pause) = drain(endpoint, session, pass, live).await {
                    give_back(endpoint, session, delivery, Settlement::Release, None).await;
                    return Some(pause);
                }
                again = true;
            }
        }
    }
}

async fn give_back(
    endpoint: &Endpoint,
    session: &Arc<dyn Session>,
    delivery: &Delivery,
    settlement: Settlement,
    traced: Option<Ending>,
) {
    let given = endpoint.gives_back(session.settle(delivery.lock, settlement), traced).await;
    if let Err(error) = given {
        debug!(endpoint = %endpoint.config.name, session = %session.id(), %error, "a delivery could not be given back; it comes again when its lock lapses");
    }
}

/// Runs what is parked, in order, under the lock that the loop holds. Ends well when nothing is parked any more or the session is blocked
/// again or backs off; an error is the pause after which somebody should look again.
async fn drain(endpoint: &Endpoint, session: &Arc<dyn Session>, pass: &Pass, live: &mut Live) -> Result<(), Duration> {
    let mut looked_twice = false;
    let since = Instant::now();
    let mut turn = None;
    let mut check_skips_at = since;
    loop {
        if !may_go_on(endpoint, pass) || !looked_twice && turn.is_some_and(|turn| must_yield(endpoint, since, turn)) {
            // A count of zero would end the drain before it has seen that nothing is left.
            if live.changed && live.state.parked > 0 {
                let saved = session.set_state(live.state.to_bytes().map(Into::into)).await;
                saved.map_err(|error| lost(endpoint, session, &error))?;
            }
            return Err(Duration::ZERO);
        }
        match session.receive_parked().await {
            Ok(Parked::Copy(copy)) => {
                // Starting a drain on a remote broker takes several round trips: that stays a small part of a turn.
                turn.get_or_insert_with(|| TURN.max(since.elapsed() * 10));
                debug_assert_eq!(copy.origin, Origin::Parked);
                if Instant::now() >= check_skips_at {
                    let paused = pause_for_skip(endpoint, session, live, &copy).await;
                    if paused != Ok(false) {
                        give_back(endpoint, session, &copy, Settlement::Release, None).await;
                        return paused.map(drop).map_err(|error| {
                            endpoint.gate.log(&endpoint.config.name, &error);
                            endpoint.config.back_off
                        });
                    }
                    check_skips_at = Instant::now() + SKIP_CHECK;
                }
                let (step, traced) = delivery::handle(endpoint, Some(session), pass, live, &copy, false).await;
                match step {
                    Step::Settled if live.state.block.is_some() => return Ok(()),
                    // What was found shows that an empty look before it was wrong: it proves nothing about the next one.
                    Step::Settled => looked_twice = false,
                    Step::Postponed => {
                        give_back(endpoint, session, &copy, Settlement::Release, traced).await;
                        return Ok(());
                    }
                    Step::GiveBack { settlement, pause } => {
                        give_back(endpoint, session, &copy, settlement, traced).await;
                        return Err(pause);
                    }
                    Step::LockLost => return Err(endpoint.config.back_off),
                    Step::Drain => {
                        error!(session = %session.id(), "a parked message asked for a drain; it stays parked");
                        give_back(endpoint, session, &copy, Settlement::Release, None).await;
                        return Err(STRANGE_PAUSE);
                    }
                }
            }
            Ok(Parked::Empty { certain }) => {
                if !certain && live.state.parked > 0 && !looked_twice {
                    looked_twice = true;
                    if !endpoint.pause(SECOND_LOOK).await {
                        return Err(Duration::ZERO);
                    }
                    continue;
                }
                if live.state.parked > 0 && !certain {
                    warn!(endpoint = %endpoint.config.name, session = %session.id(), missing = live.state.parked, "fewer messages were parked than counted");
                }
                *live = Live { state: machine::after_drain(&live.state), changed: true };
                return Ok(());
            }
            Ok(Parked::Busy) => return Err(BUSY_PAUSE),
            Err(error) => return Err(lost(endpoint, session, &error)),
        }
    }
}

/// A skip's control message is queued behind the delivery that started the drain, so the drain has to pause for it.
async fn pause_for_skip(
    endpoint: &Endpoint,
    session: &Arc<dyn Session>,
    live: &mut Live,
    next: &Delivery,
) -> Result<bool, String> {
    let Endpoint { config, rules, .. } = endpoint;
    let is_waiting = |action: &Action| {
        matches!(action.kind, ActionKind::Skip | ActionKind::SkipSession)
            && action.endpoint == config.name
            && action.session.as_ref() == Some(session.id())
            && endpoint.now().since(action.at) < SKIP_WAIT
    };
    if !config.store.action_snapshot().await.map_err(|error| error.to_string())?.open.iter().any(is_waiting) {
        return Ok(false);
    }
    let arrival = Arrival::read(&config.source, next, &rules.seal, &config.formats);
    let (commit, state) = machine::pause_drain(rules, &arrival, &live.state, endpoint.now());
    let held = Held { source: &config.source, session: Some(session), delivery: next };
    config.committer.commit(held, commit).await.map_err(|error| error.to_string())?;
    *live = Live { state, changed: false };
    Ok(true)
}
