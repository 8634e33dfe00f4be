//! Finds the event id under which a delivery is tracked, and what the store knows about it.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    ids::{EventId, EventType, MessageId, SessionId},
    machine::{self, Answer, Arrival, Difference, EventOwner, Ownership},
    message::{MessageType, Origin},
    outcome::Outcome,
    session_state::Block,
};
use sprag_store::{Error, Question};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::{config::EndpointConfig, inbox::reuse};

/// How long a delivery waits for a copy that is in flight in another session.
const COPY_WAIT: Duration = Duration::from_secs(3);

type Claimant = (Option<MessageId>, Option<SessionId>);

/// The event ids of an endpoint's deliveries in flight, which may have no row yet. The store refuses the second of two
/// messages that claim one id, but only after its handler has run; within one host this prevents that wasted run.
#[derive(Default)]
pub(crate) struct Reservations {
    holders: Mutex<HashMap<EventId, (Claimant, usize)>>,
    released: Notify,
}

pub(crate) struct Reservation {
    all: Arc<Reservations>,
    event_id: EventId,
}

impl Reservations {
    /// Lets a copy in another session finish first. If it succeeds, this delivery is a duplicate and needs no row.
    async fn reserve(self: &Arc<Self>, arrival: &Arrival) -> Option<Reservation> {
        let deadline = Instant::now() + COPY_WAIT;
        loop {
            let released = self.released.notified();
            if let Some(reservation) = self.try_reserve(arrival) {
                return Some(reservation);
            }
            let is_other = self.holder(arrival).is_some_and(|(source, _)| source.as_ref() != arrival.source_id());
            if is_other || Instant::now() >= deadline || timeout_at(deadline, released).await.is_err() {
                return None;
            }
        }
    }

    fn holder(&self, arrival: &Arrival) -> Option<Claimant> {
        self.holders.lock().get(&arrival.event_id).map(|(holder, _)| holder.clone())
    }

    /// Whether a message with the same id is in flight in another session.
    fn is_in_other_session(&self, arrival: &Arrival) -> bool {
        let holder = self.holder(arrival);
        holder.is_some_and(|(source, session)| source.as_ref() == arrival.source_id() && session != arrival.session)
    }

    /// None: a different message is in flight under this event id.
    fn try_reserve(self: &Arc<Self>, arrival: &Arrival) -> Option<Reservation> {
        let claimant = (arrival.source_id().cloned(), arrival.session.clone());
        let mut all = self.holders.lock();
        let (holder, copies) = all.entry(arrival.event_id.clone()).or_insert_with(|| (claimant.clone(), 0));
        (*holder == claimant).then(|| {
            *copies += 1;
            Reservation { all: Arc::clone(self), event_id: arrival.event_id.clone() }
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut all = self.all.holders.lock();
        match all.get_mut(&self.event_id) {
            Some((_, copies)) if *copies > 1 => *copies -= 1,
            _ => _ = all.remove(&self.event_id),
        }
        self.all.released.notify_waiters();
    }
}

pub(crate) struct Identified {
    pub(crate) arrival: Arrival,
    pub(crate) answer: Answer,
    /// Held until the delivery has been committed or released.
    _reservation: Option<Reservation>,
}

/// The usual message costs one query.
pub(crate) async fn identify(
    config: &EndpointConfig,
    reservations: &Arc<Reservations>,
    mut arrival: Arrival,
    block: Option<&Block>,
) -> Result<Identified, Error> {
    loop {
        let may_be_copy = arrival.kind == MessageType::Event && arrival.reuse.is_none();
        let blocker = block.filter(|block| may_be_copy && arrival.is_copy_of(block));
        if let Some(block) = blocker {
            arrival.event_id = block.event_id.clone();
        }
        // Reserved before the query: an earlier holder has then either committed or is still seen here.
        let reservation = reservations.reserve(&arrival).await;
        let is_running_elsewhere = reservation.is_none() && reservations.is_in_other_session(&arrival);
        let answer = check(config, &arrival).await?;
        if reuse::is_suspected(config, &arrival, &answer)
            && let Some(reuse) = Box::pin(reuse::find(config, &arrival, &answer, blocker.is_some())).await?
        {
            arrival = reuse;
            continue;
        }
        let ownership = arrival.ownership(&answer);
        // The first message has no row to compare with until its run ends.
        if is_running_elsewhere && ownership == Ownership::Free && config.inbox.is_some() && arrival.may_reuse_id() {
            arrival = arrival.as_reuse(Difference::Session);
            continue;
        }
        // A message that was parked before its id was used keeps its row.
        let is_parked_reuse = arrival.reuse.is_some()
            && arrival.origin == Origin::Parked
            && answer.owner.as_ref().is_some_and(|owner| arrival.difference_from(owner, &config.formats).is_none());
        let keeps_id = arrival.kind != MessageType::Event || blocker.is_some() || is_parked_reuse;
        if keeps_id || ownership == Ownership::Own {
            // A duplicate joins the row of a copy in another session, unless it already has a row to resolve.
            let is_shared = !keeps_id && answer.owner.as_ref().is_some_and(|owner| owner.session != arrival.session);
            if is_shared && was_renamed(config, &arrival).await? {
                arrival = arrival.renamed();
                continue;
            }
            return Ok(Identified { arrival, answer, _reservation: reservation });
        }
        if let Some(unsubstituted) = arrival.unsubstituted()
            && Box::pin(is_known_unsubstituted(config, &unsubstituted)).await?
        {
            arrival = unsubstituted;
            continue;
        }
        if arrival.has_decoded_ids
            && let Some(undecoded) = Box::pin(known_undecoded(config, &arrival, &answer)).await?
        {
            arrival = undecoded;
            continue;
        }
        let is_blockers = block.is_some_and(|block| block.is_of(&arrival.event_id));
        let is_free = ownership == Ownership::Free && reservation.is_some() && !is_blockers;
        if is_free && !was_renamed(config, &arrival).await? {
            return Ok(Identified { arrival, answer, _reservation: reservation });
        }
        arrival = arrival.renamed();
    }
}

/// The leading messages that are new to the store or have only been parked, and share no id with each other or with a
/// message in flight.
pub(crate) async fn identify_ordinary(
    config: &EndpointConfig,
    reservations: &Arc<Reservations>,
    arrivals: &[&Arrival],
) -> Result<Vec<Identified>, Error> {
    // A parked message has its own row, so its transport id cannot stand for another.
    let may_be_known = |arrival: &Arrival| arrival.origin == Origin::Main && arrival.wire_id != arrival.message_id;
    let undecoded = |arrival: &&Arrival| may_be_known(arrival).then(|| arrival.undecoded()).flatten();
    let undecoded: Vec<_> = arrivals.iter().map(undecoded).collect();
    let (mut taken, mut asked, mut candidates) = (HashSet::with_capacity(arrivals.len()), vec![], vec![]);
    for (&arrival, undecoded) in arrivals.iter().zip(&undecoded) {
        let ids = [arrival.message_id.as_ref(), arrival.stands_for.as_ref(), arrival.wire_id.as_ref()];
        let ids = ids.into_iter().flatten().map(MessageId::as_str).chain([arrival.event_id.as_str()]);
        if arrival.reserved_id.is_some() || ids.clone().any(|id| taken.contains(id)) {
            break;
        }
        let Some(reservation) = reservations.try_reserve(arrival) else { break };
        taken.extend(ids);
        let first = asked.len();
        asked.extend([arrival].into_iter().chain(undecoded).map(|arrival| (arrival, arrival.decision_id())));
        candidates.push((arrival, reservation, first..asked.len()));
    }
    let questions = asked.iter().map(|(arrival, id)| question(config, arrival, id.as_ref())).collect();
    let answers = config.store.check_all(questions).await?;
    let is_ordinary = |arrival: &Arrival, answer: &Answer| match arrival.origin {
        Origin::Main => *answer == Answer::default(),
        Origin::Parked => machine::has_only_waited(arrival, answer) && !reuse::is_suspected(config, arrival, answer),
    };
    let identified = candidates.into_iter().map_while(|(arrival, reservation, asked)| {
        let answers = answers.get(asked).filter(|answers| answers.iter().all(|it| is_ordinary(arrival, it)))?;
        Some(Identified { arrival: arrival.clone(), answer: answers[0].clone(), _reservation: Some(reservation) })
    });
    Ok(identified.collect())
}

/// A message keeps its suffix when the first owner of its id has been purged since.
async fn was_renamed(config: &EndpointConfig, arrival: &Arrival) -> Result<bool, Error> {
    if !arrival.was_seen() {
        return Ok(false);
    }
    let renamed = arrival.renamed();
    Ok(renamed.ownership(&check(config, &renamed).await?) == Ownership::Own)
}

/// Whether the store recorded this message before its ids were reserved, for example before the webhook or
/// schedule was configured. A new message never joins an unresolved event, which may be the real webhook's.
async fn is_known_unsubstituted(config: &EndpointConfig, arrival: &Arrival) -> Result<bool, Error> {
    let found = check(config, arrival).await?;
    let is_same = |owner: &EventOwner| owner.event_type == arrival.event_type && owner.session == arrival.session;
    // Not `was_seen`, which also holds for a dead letter that expired without a delivery.
    let was_delivered = arrival.delivery_count > 1 || arrival.origin == Origin::Parked;
    Ok(match &found.owner {
        Some(owner) => {
            arrival.ownership(&found) == Ownership::Own && is_same(owner) && (found.is_done() || was_delivered)
        }
        // The event has been purged.
        None => {
            found.is_done() && arrival.message_id.as_ref().is_some_and(|id| id.as_str() == arrival.event_id.as_str())
        }
    })
}

/// The delivery under the transport's ids, if the store knows it by those. It does if the message was recorded before
/// its format was recognised, for example before the endpoint's format settings changed.
async fn known_undecoded(
    config: &EndpointConfig,
    arrival: &Arrival,
    answer: &Answer,
) -> Result<Option<Arrival>, Error> {
    let Some(undecoded) = arrival.undecoded() else { return Ok(None) };
    let has_other_id = undecoded.message_id.is_some() && undecoded.message_id != arrival.message_id;
    if !has_other_id && !arrival.was_seen() && !answer.is_done() {
        return Ok(None);
    }
    let found = check(config, &undecoded).await?;
    // An unrelated message may have used the same transport id.
    let types = [arrival.event_type.clone(), arrival.message.event_type()];
    let is_same =
        |event_type: &EventType, session: &Option<SessionId>| types.contains(event_type) && *session == arrival.session;
    let is_known = match (undecoded.ownership(&found), &found.owner, &undecoded.message_id) {
        (Ownership::Own, Some(owner), _) => is_same(&owner.event_type, &owner.session),
        (.., Some(id)) if has_other_id && found.is_done() => {
            let mut rows = config.store.find_events(id.as_str()).await?;
            rows.retain(|row| row.endpoint == config.name && row.outcome.source_id.as_ref() == Some(id));
            rows.is_empty() || rows.iter().any(|row| is_same(&row.outcome.event_type, &row.outcome.session))
        }
        _ => false,
    };
    Ok(is_known.then_some(undecoded))
}

/// What the store knows about a delivery under its present event id.
pub async fn check(config: &EndpointConfig, arrival: &Arrival) -> Result<Answer, Error> {
    let decision_id = arrival.decision_id();
    let mut answer = config.store.check(question(config, arrival, decision_id.as_ref())).await?;
    // An old decision is always stored under the message id. A crash may have left one without its block.
    let may_lack_block =
        answer.outcome.as_ref().is_some_and(|it| matches!(it.outcome, Outcome::Failed | Outcome::Handoff));
    if may_lack_block && answer.decision.is_none() && arrival.was_seen() && decision_id != arrival.message_id {
        answer.decision = config.store.check(question(config, arrival, arrival.message_id.as_ref())).await?.decision;
    }
    let mut answer = arrival.own_answer(answer);
    let is_dead_letter = answer.outcome.as_ref().is_some_and(|stored| stored.outcome == Outcome::DeadLettered);
    if arrival.on_nimbus_topology && is_dead_letter && !answer.is_final {
        answer.is_final = !Box::pin(is_sent_again(config, arrival)).await?;
    }
    Ok(answer)
}

/// Whether the broker enqueued the delivery after the message that was dead-lettered. Otherwise it is the original of a
/// parked copy, which a crash has left uncompleted. Both times are the broker's.
async fn is_sent_again(config: &EndpointConfig, arrival: &Arrival) -> Result<bool, Error> {
    let rows = config.store.find_events(arrival.event_id.as_str()).await?;
    let own = rows.iter().find(|row| row.endpoint == config.name && row.outcome.event_id == arrival.event_id);
    Ok(own.is_none_or(|row| arrival.enqueued_at > row.outcome.enqueued_at))
}

fn question<'a>(config: &'a EndpointConfig, arrival: &'a Arrival, decision_id: Option<&'a MessageId>) -> Question<'a> {
    Question {
        endpoint: &config.name,
        message_id: decision_id,
        source_id: arrival.queried_source_id(),
        event_id: &arrival.event_id,
        inbox: config.inbox.is_some(),
        outcome: true,
    }
}
