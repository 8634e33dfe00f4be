//! What the transport gave up by itself: noticed, and told as the end of its event (P24).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use sprag_core::{
    ids::SequenceNumber,
    machine::{self, Arrival, BrokerDeadLetter},
    message::{Delivery, LockToken, MessageType, Origin, property},
    outcome::{Failure, Outcome},
    seal::Seal,
    session_state::SessionState,
    time::Timestamp,
};
use sprag_transport::{Error, Peeked, Place, SCAN_LIMIT, SEARCH_LIMIT};
use tokio::time::Instant;
use tracing::{debug, info};

pub use crate::inbox::identify::check;
use crate::{
    calls,
    config::EndpointConfig,
    deferral::resend,
    endpoint::{Endpoint, Fault},
    erasure,
    expired_copies::Expired,
    inbox::identify::{self, Identified},
    outbox::requesters,
    signal::{Signal, SignalKind, Signals},
};

/// How often the dead letters of the embedded broker are polled.
const LOOK: Duration = Duration::from_secs(5);
/// Of the time, at most one part in so many goes into looking at all of them.
const WHOLE_LOOKS: u32 = 50;
const AT_ONCE: usize = 100;
const EXPIRED: &str = "TTLExpiredException";

/// Looks for ever, in every place where a message of the endpoint can have been given up.
pub(crate) async fn watch(endpoint: Arc<Endpoint>) {
    let places = endpoint.config.transport.dead_letter_places(&endpoint.config.source);
    let mut places: Vec<Watched> = places.into_iter().map(Watched::new).collect();
    let metered = endpoint.config.transport.metered();
    loop {
        for place in &mut places {
            if endpoint.config.intake.is_follower() {
                break;
            }
            let polled = match metered {
                Some(metered) => {
                    let count = metered.dead_letter_count(&place.place).await;
                    place.poll_metered(&endpoint, count).await
                }
                None => place.poll(&endpoint).await,
            };
            if let Err(error) = polled {
                debug!(endpoint = %endpoint.config.name, place = %place.place.entity, %error, "cannot poll dead letters");
            }
        }
        if !endpoint.pause(metered.map_or(LOOK, |metered| metered.poll_interval())).await {
            return;
        }
    }
}

/// A place with what was seen there. Its numbers say nothing about those of another place.
struct Watched {
    place: Place,
    seen: BTreeSet<SequenceNumber>,
    /// When to look at all of them: a letter keeps the number of its message, so one that dies late may stand before those that are known.
    whole_at: Instant,
    last_full_scan: Duration,
    /// On a remote broker that search is spread over many polls, and continues here.
    sweep_from: SequenceNumber,
    swept_last: bool,
}

const START: SequenceNumber = SequenceNumber(0);

fn after(number: &SequenceNumber) -> SequenceNumber {
    SequenceNumber(number.0.saturating_add(1))
}

impl Watched {
    fn new(place: Place) -> Self {
        let (whole_at, last_full_scan) = (Instant::now(), Duration::ZERO);
        Self { place, seen: BTreeSet::new(), whole_at, last_full_scan, sweep_from: START, swept_last: false }
    }

    fn tail(&self) -> SequenceNumber {
        self.seen.last().map_or(START, after)
    }

    async fn poll(&mut self, endpoint: &Endpoint) -> Result<(), Fault> {
        let began = Instant::now();
        let is_whole = began >= self.whole_at;
        self.scan(endpoint, if is_whole { START } else { self.tail() }, usize::MAX).await?;
        if is_whole {
            // The faster of two scans, so that one stall of the store does not postpone the next.
            let previous = std::mem::replace(&mut self.last_full_scan, began.elapsed());
            self.whole_at = Instant::now() + previous.min(self.last_full_scan) * WHOLE_LOOKS;
        }
        Ok(())
    }

    /// Peeks at most once if nothing has changed. `count` is the size of the queue, if the broker reports it.
    async fn poll_metered(&mut self, endpoint: &Endpoint, count: Option<u64>) -> Result<(), Fault> {
        let differs = |seen: &BTreeSet<_>| count.is_some_and(|count| count != seen.len() as u64);
        // An equal count can hide one removal and one addition, so the sweep never stops. Without a count it
        // alternates with reading the tail.
        self.swept_last = match count {
            Some(_) => !differs(&self.seen),
            None => !self.swept_last && !self.seen.is_empty(),
        };
        let max = if self.swept_last {
            self.seen.range(self.sweep_from..).take(AT_ONCE).count()
        } else {
            let known = self.seen.len();
            self.scan(endpoint, self.tail(), SEARCH_LIMIT).await?;
            if self.seen.len() >= known + SEARCH_LIMIT {
                let place = &self.place.entity;
                info!(%place, limit = SEARCH_LIMIT, "read the most dead letters of one poll; the next poll continues");
            }
            if differs(&self.seen) { SCAN_LIMIT } else { 0 }
        };
        let next = self.scan(endpoint, self.sweep_from, max).await?;
        self.sweep_from = if next < self.tail() { next } else { START };
        Ok(())
    }

    /// Reads up to `max` dead letters, records the new ones and forgets removed ones. Returns where it stopped.
    async fn scan(
        &mut self,
        endpoint: &Endpoint,
        mut from: SequenceNumber,
        mut max: usize,
    ) -> Result<SequenceNumber, Fault> {
        let Place { entity, part, is_optional, is_transports } = &self.place;
        let Endpoint { config, rules, signals, .. } = endpoint;
        while max > 0 && !endpoint.is_stopping() {
            let mut found = match config.transport.peek(entity, *part, None, from, max.min(AT_ONCE)).await {
                Err(Error::NoSuchEntity(_)) if *is_optional => Vec::new(),
                found => found?,
            };
            if found.is_empty() {
                drop(self.seen.split_off(&from));
                break;
            }
            max = max.saturating_sub(found.len());
            found.sort_by_key(|dead| dead.sequence);
            for dead in found {
                let number = dead.sequence;
                while let Some(removed) = self.seen.range(from..).next().copied().filter(|seen| *seen < number) {
                    self.seen.remove(&removed);
                }
                if !self.seen.contains(&number) {
                    let arrival = read(config, &rules.seal, &dead);
                    let may_resend = rules.sessions && is_replaceable(&arrival, &dead);
                    if !(may_resend && resend::replace(config, &dead, &arrival).await?) {
                        note(config, &rules.seal, signals, endpoint.now(), dead, *is_transports).await?;
                    }
                    self.seen.insert(number);
                }
                from = after(&number);
            }
        }
        Ok(from)
    }
}

/// A message that was looked at, a dead letter or a scheduled one, read as the delivery that it was or would be.
pub fn read(config: &EndpointConfig, seal: &Seal, dead: &Peeked) -> Arrival {
    let is_copy = dead.message.property(property::DEFERRAL_SEQUENCE).is_some();
    let delivery = Delivery {
        sequence: dead.sequence,
        origin: if is_copy { Origin::Parked } else { Origin::Main },
        lock: LockToken(0),
        delivery_count: dead.delivery_count,
        max_delivery_count: u32::MAX,
        enqueued_at: dead.enqueued_at,
        parked_as: None,
        id_assigned: dead.id_assigned,
        message: Arc::new(dead.message.clone()),
    };
    crate::nimbus::read(config, seal, &delivery)
}

/// The same under the event id that the store tracks it by.
pub async fn identify(config: &EndpointConfig, seal: &Seal, peeked: &Peeked) -> Result<Arrival, sprag_store::Error> {
    Ok(look_up(config, read(config, seal, peeked)).await?.arrival)
}

async fn look_up(config: &EndpointConfig, arrival: Arrival) -> Result<Identified, sprag_store::Error> {
    identify::identify(config, &Arc::default(), Arrival { repeated: true, ..arrival }, None).await
}

/// Whether the message would have led to a run of its event. Without a deadline or a settlement the event is not at its end.
pub fn is_of_event(arrival: &Arrival) -> bool {
    matches!(arrival.kind, MessageType::Event | MessageType::Retry | MessageType::Resubmission)
}

fn is_replaceable(arrival: &Arrival, dead: &Peeked) -> bool {
    let is_control = arrival.kind != MessageType::Event && arrival.origin == Origin::Main;
    match dead.dead_letter_reason.as_deref().unwrap_or_default() {
        EXPIRED => is_control,
        // A retry or resubmission runs a handler, and sending it again would defeat the delivery limit.
        "MaxDeliveryCountExceeded" => is_control && !is_of_event(arrival),
        _ => false,
    }
}

/// Reasons that only a transport gives. A host's own are in its tracking already.
const REASONS: [&str; 5] =
    ["MaxDeliveryCountExceeded", EXPIRED, "HeaderSizeExceeded", "MaxTransferHopCountExceeded", "Session ID is null"];

/// Whether a service's worker has been given the message's job. The source may or may not order its session.
async fn has_job(config: &EndpointConfig, arrival: &Arrival) -> Result<bool, sprag_store::Error> {
    let Some(hub) = &config.service else { return Ok(false) };
    let Arrival { session, event_id, .. } = arrival;
    Ok(hub.has_job(&config.name, session.as_ref(), event_id).await?
        || session.is_some() && hub.has_job(&config.name, None, event_id).await?)
}

/// Sets the event of a message to dead-lettered that the transport has given up, unless that is known, or what is known is later. `is_transports`: it is
/// where only a transport puts anything, whatever the reason.
pub async fn note(
    config: &EndpointConfig,
    seal: &Seal,
    signals: &Signals,
    at: Timestamp,
    dead: Peeked,
    is_transports: bool,
) -> Result<(), sprag_store::Error> {
    let reason = dead.dead_letter_reason.clone().unwrap_or_default();
    let arrival = read(config, seal, &dead);
    if !is_of_event(&arrival) || !is_transports && !REASONS.contains(&reason.as_str()) {
        return Ok(());
    }
    let failure = Failure::new(reason.clone(), dead.dead_letter_description.unwrap_or_default());
    loop {
        let call = calls::read_for(config, &arrival, &SessionState::default()).await?;
        let Identified { arrival, answer, .. } = look_up(config, arrival.clone()).await?;
        let has_job = has_job(config, &arrival).await?;
        let letter =
            BrokerDeadLetter { message: dead.message.clone(), failure: failure.clone(), noticed_at: at, has_job };
        let Some(mut write) = machine::record_dead_letter(&arrival, &answer, call.as_ref(), letter) else {
            return Ok(());
        };
        let read = &|peeked: &Peeked| read(config, seal, peeked);
        let expired = Expired { config, letter: &arrival, answer: &answer, call: call.as_ref(), read };
        if reason == EXPIRED && expired.is_copy().await? {
            return Ok(());
        }
        crate::resolver::attach(config, &arrival, &mut write);
        let notice = requesters::notice(config, &arrival, &answer, &write).await?;
        write.unit.outgoing.extend(notice);
        let places = config.transport.dead_letter_places(&config.source);
        if erasure::guard_message(config, &places, dead.sequence, &mut write).await? == erasure::Presence::Gone {
            return Ok(());
        }
        match config.store.write(&config.name, write).await {
            Err(sprag_store::Error::EventChanged | sprag_store::Error::StateConflict) => continue,
            written => written?,
        };
        calls::notify(config, call.as_ref());
        config.outbox.send_replace(());
        let attempt = answer.outcome.map_or(0, |stored| stored.attempts);
        let outcome = Outcome::DeadLettered;
        let reason = Some(reason);
        let kind = SignalKind::Outcome { outcome, reason, reason_kind: None, error: Some(failure), retry_in: None };
        signals.send(|| Signal { attempt, ..Signal::about(kind, &config.name, &arrival) });
        return Ok(());
    }
}
