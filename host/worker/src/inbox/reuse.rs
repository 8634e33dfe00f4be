//! Finds out whether a different message has used a delivery's id. New messages and true duplicates cost no query.

use sprag_core::{
    effect::OutcomeWrite,
    machine::{Answer, Arrival, Difference, EventOwner},
    message::Origin,
    outcome::Outcome,
};
use sprag_store::Error;

use crate::config::EndpointConfig;

/// Whether [`find`] can find anything.
pub(crate) fn is_suspected(config: &EndpointConfig, arrival: &Arrival, answer: &Answer) -> bool {
    let owner = answer.owner.as_ref().filter(|owner| owner.source_id.as_ref() == arrival.source_id());
    if owner.is_none() && !answer.is_done() || !arrival.may_reuse_id() {
        return false;
    }
    is_overtaken(config, arrival, answer)
        || owner.is_none_or(|owner| arrival.difference_from(owner, &config.formats).is_some())
}

/// The message was parked under an event id of its own, and another message has used its id since.
fn is_overtaken(config: &EndpointConfig, arrival: &Arrival, answer: &Answer) -> bool {
    let is_own = |owner: &EventOwner| arrival.difference_from(owner, &config.formats).is_none();
    answer.is_done()
        && arrival.origin == Origin::Parked
        && answer.outcome.as_ref().is_some_and(|stored| stored.outcome == Outcome::Deferred && stored.attempts == 0)
        && answer.owner.as_ref().is_some_and(is_own)
}

/// The delivery under ids of its own, if its id is used and it is a copy of no message that has used it. `is_blockers`:
/// the message that blocks the session has this id.
pub(crate) async fn find(
    config: &EndpointConfig,
    arrival: &Arrival,
    answer: &Answer,
    is_blockers: bool,
) -> Result<Option<Arrival>, Error> {
    // The kind of difference does not change the ids.
    let substitute = arrival.as_reuse(Difference::Payload);
    let is_overtaken = is_overtaken(config, arrival, answer);
    let has_substitute = answer.owner.as_ref().is_some_and(|owner| owner.source_id == substitute.message_id);
    let reuse = |difference| {
        let reuse = arrival.as_reuse(difference);
        if is_overtaken || has_substitute { Arrival { event_id: arrival.event_id.clone(), ..reuse } } else { reuse }
    };

    let mut events = find_events(config, arrival).await?;
    events.retain(|event| !(is_overtaken && event.event_id == arrival.event_id));
    let difference = |event: &OutcomeWrite| arrival.difference_from(&event.into(), &config.formats);
    // Without an inbox, an unresolved message keeps others from running only if it blocks them.
    let uses_id = |event: &&OutcomeWrite| match event.outcome {
        _ if answer.is_done() => true,
        Outcome::Failed | Outcome::Handoff if is_blockers => true,
        outcome => config.inbox.is_some() && !outcome.is_final(),
    };
    let differences: Option<Vec<_>> = events.iter().filter(uses_id).map(difference).collect();
    if let Some(difference) = differences.and_then(|all| all.into_iter().next()) {
        return Ok(Some(reuse(difference)));
    }
    // Its dead letter can outlast the first message's records.
    let was_reuse = has_substitute || arrival.was_seen() && !find_events(config, &substitute).await?.is_empty();
    Ok(was_reuse.then(|| reuse(Difference::Payload)))
}

/// The events of the messages that had the delivery's id, without those that were skipped as duplicates.
async fn find_events(config: &EndpointConfig, arrival: &Arrival) -> Result<Vec<OutcomeWrite>, Error> {
    let id = arrival.source_text();
    let rows = config.store.find_events(id).await?.into_iter().filter(|row| row.endpoint == config.name);
    let is_duplicate = |event: &OutcomeWrite| event.outcome == Outcome::Skipped && event.payload_digest.is_none();
    let events = rows.map(|row| row.outcome).filter(|event| !is_duplicate(event));
    let (by_source, others): (Vec<_>, Vec<_>) =
        events.partition(|event| event.source_id.as_ref() == arrival.source_id());
    // `resubmit --again` gives an event a new source id.
    let was_rerun = |event: &OutcomeWrite| event.event_id.as_str() == id && event.attempts > 0;
    Ok(if by_source.is_empty() { others.into_iter().filter(was_rerun).collect() } else { by_source })
}
