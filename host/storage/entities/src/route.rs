//! Routes a message from a topic to its matching subscriptions, and from an entity to its forwarding target.
//!
//! Routing never rejects an accepted message. One that cannot be forwarded becomes a transfer dead letter, as on Azure.
//! A copy that its subscription cannot take becomes a dead letter, and a dead letter that cannot be forwarded stays one.

use std::time::Duration;

use sprag_core::{
    message::{Message, property},
    time::Timestamp,
    unreadable,
};
use sprag_transport::Error;

use crate::{
    EntityIndex, EntityKind, EntitySpec, MAX_HOPS, Prepared, Topology, Unmatched, check_session, filter,
    name_the_reason,
};

/// Azure documents the reasons for hops and sessions; the others are the names of its errors.
mod reason {
    pub(super) const NOT_FOUND: &str = "MessagingEntityNotFound";
    pub(super) const DISABLED: &str = "MessagingEntityDisabled";
    pub(super) const HOPS: &str = "MaxTransferHopCountExceeded";
    pub(super) const TOO_LARGE: &str = "MessageSizeExceeded";
    pub(super) const FULL: &str = "QuotaExceeded";
    pub(super) const NO_SESSION: &str = "Session ID is null";
    pub(super) const RULE_ACTION: &str = "RuleActionFailed";
    pub(super) const FORWARDING: &str = "ForwardingFailed";
    pub(super) const INVALID: &str = "InvalidMessage";
}

/// A dead-letter reason and its description.
pub type Refusal = (&'static str, String);

/// How one copy is stored in its entity.
#[derive(Debug, Clone, Copy)]
pub enum Placement<'a> {
    /// Scheduled if `due` is set, else active. `ttl` counts from when it becomes active. `is_own`: the host sent it.
    Queued {
        due: Option<Timestamp>,
        ttl: Option<Duration>,
        is_own: bool,
    },
    Dead {
        is_transfer: bool,
        reason: &'a str,
        description: &'a str,
    },
}

/// The storage side of routing.
pub trait Sink {
    /// Identifies a stored copy.
    type Number: Copy;
    type Error: From<Error>;

    fn store(
        &mut self,
        entity: EntityIndex,
        message: &Prepared,
        placement: Placement<'_>,
    ) -> Result<Self::Number, Self::Error>;

    /// Numbers a message that matched no subscription. The engine reports it once the transaction has committed.
    fn discard(&mut self, message: Unmatched) -> Self::Number;

    /// Applies `route` only if the entity has not accepted this message id within `window`.
    fn deduplicate(
        &mut self,
        entity: EntityIndex,
        message: &Prepared,
        window: Duration,
        route: &dyn Fn(&mut Self) -> Numbered<Self>,
    ) -> Result<Self::Number, Self::Error>;

    /// Fails with a description if `bytes` more would exceed a size limit of the entity or its subscriptions.
    fn check_room(&self, entity: EntityIndex, bytes: u64) -> Result<(), String>;
}

/// The number of a message's first copy.
type Numbered<S> = Result<<S as Sink>::Number, <S as Sink>::Error>;

#[derive(Clone, Copy)]
pub struct Router<'a> {
    topology: &'a Topology,
    now: Timestamp,
    hops: u32,
}

impl<'a> Router<'a> {
    pub fn new(topology: &'a Topology, now: Timestamp) -> Self {
        Self { topology, now, hops: 0 }
    }

    fn spec(self, entity: EntityIndex) -> &'a EntitySpec {
        &self.topology.entities[entity].spec
    }

    /// Routes a producer's message, which the caller has validated for `entity`.
    pub fn send<S: Sink>(self, sink: &mut S, entity: EntityIndex, message: &Prepared) -> Numbered<S> {
        // A scheduled message counts as arrived when it was due, so a due time in the past would backdate it.
        let is_overdue = message.message.scheduled_for.is_some_and(|due| due < self.now);
        if is_overdue && self.hops == 0 && message.message.first_stored_at.is_none() {
            return self.send(sink, entity, &message.with_first_stored_at(self.now)?);
        }
        let route = |sink: &mut S| self.place(sink, entity, message, false);
        let spec = self.spec(entity);
        let Some(window) = spec.duplicate_detection.filter(|_| !message.id_assigned) else { return route(sink) };
        match spec.reserved_ids.substitute(&message.message, message.id()) {
            // Only the id is compared. `route` stores the message unchanged.
            Some(id) => sink.deduplicate(
                entity,
                &Prepared::exact(Message { message_id: Some(id), ..Message::default() })?,
                window,
                &route,
            ),
            None => sink.deduplicate(entity, message, window, &route),
        }
    }

    /// Routes a retry, trigger or timer. These bypass duplicate detection and the entity's time to live: an expired
    /// trigger would leave its session undrained.
    pub fn send_own<S: Sink>(self, sink: &mut S, entity: EntityIndex, message: &Prepared) -> Numbered<S> {
        self.place(sink, entity, message, true)
    }

    /// Routes a message whose producer can no longer be given an error. It becomes a dead letter of `entity` if it is
    /// invalid there, or if the caller has a `rejection` (reason and description).
    pub fn ingest<S: Sink>(
        self,
        sink: &mut S,
        entity: EntityIndex,
        message: &Prepared,
        rejection: Option<(&str, &str)>,
    ) -> Result<(), S::Error> {
        let invalid = validate(self.spec(entity), message, reason::INVALID).err();
        let invalid = invalid.as_ref().map(|(reason, description)| (*reason, description.as_str()));
        let Some((reason, description)) = rejection.or(invalid) else {
            return self.send(sink, entity, message).map(drop);
        };
        if !self.forward_dead(sink, entity, &message.message, message.id_assigned, Some(reason), Some(description))? {
            sink.store(entity, message, Placement::Dead { is_transfer: false, reason, description })?;
        }
        Ok(())
    }

    /// Like [`Self::ingest`], for a connector's message. If `entity` refuses it, a placeholder keeps its session from
    /// continuing without it. A connector that passes a `rejection` has made that decision itself.
    pub fn ingest_in_order<S: Sink>(
        self,
        sink: &mut S,
        entity: EntityIndex,
        message: &Prepared,
        rejection: Option<(&str, &str)>,
    ) -> Result<(), S::Error> {
        if rejection.is_some() {
            return self.ingest(sink, entity, message, rejection);
        }
        let spec = self.spec(entity);
        let Err((reason, description)) = validate(spec, message, reason::INVALID) else {
            return self.send(sink, entity, message).map(drop);
        };
        if spec.requires_session && message.message.session_id.as_ref().is_some_and(|it| check_session(it).is_ok()) {
            let placeholder = unreadable::placeholder(&message.message, reason, &description, spec.max_message_size);
            self.send(sink, entity, &Prepared::new(placeholder)?)?;
        }
        self.ingest(sink, entity, message, Some((reason, description.as_str())))
    }

    fn place<S: Sink>(self, sink: &mut S, entity: EntityIndex, message: &Prepared, is_own: bool) -> Numbered<S> {
        let spec = self.spec(entity);
        let due = message.message.scheduled_for.filter(|at| *at > self.now);
        if due.is_none() && spec.passes_on() {
            return self.pass_on(sink, entity, message);
        }
        let ttl = message.message.time_to_live.into_iter().chain(spec.default_ttl.filter(|_| !is_own)).min();
        sink.store(entity, message, Placement::Queued { due, ttl, is_own })
    }

    /// Routes a message onward from a topic or a forwarding entity that has already accepted it.
    pub fn pass_on<S: Sink>(self, sink: &mut S, entity: EntityIndex, message: &Prepared) -> Numbered<S> {
        if self.spec(entity).kind == EntityKind::Topic {
            return self.publish(sink, entity, message);
        }
        self.forward(sink, self.topology.entities[entity].forward_to, message)?.or_else(|(reason, description)| {
            sink.store(entity, message, Placement::Dead { is_transfer: true, reason, description: &description })
        })
    }

    fn publish<S: Sink>(self, sink: &mut S, topic: EntityIndex, message: &Prepared) -> Numbered<S> {
        let mut first = None;
        for &subscription in &self.topology.entities[topic].subscriptions {
            let target = &self.topology.entities[subscription];
            if target.is_gone() {
                continue;
            }
            let copies = filter::copies(&target.rules, &message.message);
            if copies.plain {
                first.get_or_insert(self.deliver(sink, topic, subscription, message)?);
            }
            for changed in copies.changed {
                // A rule's action can make the message invalid.
                let number = match target.spec.accepts(&changed, 0).and_then(|()| Prepared::exact(changed)) {
                    Ok(mut copy) => {
                        (copy.id_assigned, copy.enqueue_seq) = (message.id_assigned, message.enqueue_seq);
                        self.deliver(sink, topic, subscription, &copy)?
                    }
                    Err(error) => {
                        let (reason, description) = (reason::RULE_ACTION, &error.to_string());
                        sink.store(subscription, message, Placement::Dead { is_transfer: false, reason, description })?
                    }
                };
                first.get_or_insert(number);
            }
        }
        Ok(first.unwrap_or_else(|| sink.discard(Unmatched::new(self.spec(topic), message))))
    }

    fn deliver<S: Sink>(
        self,
        sink: &mut S,
        topic: EntityIndex,
        subscription: EntityIndex,
        copy: &Prepared,
    ) -> Numbered<S> {
        let spec = self.spec(subscription);
        if spec.forward_to.is_some() {
            return self.pass_on(sink, subscription, copy);
        }
        let placement = if spec.requires_session && copy.message.session_id.is_none() {
            // The publisher cannot know the subscribers, and the other subscriptions must still get the message.
            let description = "the subscription requires sessions and the message has no session id";
            Placement::Dead { is_transfer: false, reason: reason::NO_SESSION, description }
        } else {
            let limits = [copy.message.time_to_live, spec.default_ttl, self.spec(topic).default_ttl];
            Placement::Queued { due: None, ttl: limits.into_iter().flatten().min(), is_own: false }
        };
        sink.store(subscription, copy, placement)
    }

    /// Sends a message one hop further. After a refusal, nothing has been stored.
    pub fn forward<S: Sink>(
        self,
        sink: &mut S,
        to: Option<EntityIndex>,
        message: &Prepared,
    ) -> Result<Result<S::Number, Refusal>, S::Error> {
        match self.check_hop(sink, to, message) {
            Ok(to) => {
                self.topology.entities[to].touch(self.now);
                Self { hops: self.hops + 1, ..self }.send(sink, to, message).map(Ok)
            }
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    fn check_hop(self, sink: &impl Sink, to: Option<EntityIndex>, message: &Prepared) -> Result<EntityIndex, Refusal> {
        let Some(to) = to.filter(|to| !self.topology.entities[*to].is_gone()) else {
            return Err((reason::NOT_FOUND, "the forwarding target does not exist".into()));
        };
        let (spec, hops) = (self.spec(to), self.hops);
        if hops >= MAX_HOPS {
            return Err((reason::HOPS, format!("it has been forwarded {hops} times and would go on to {}", spec.name)));
        }
        if !spec.status.sends() {
            return Err((
                reason::DISABLED,
                format!("{} does not accept messages: its status is {:?}", spec.name, spec.status),
            ));
        }
        validate(spec, message, reason::FORWARDING)?;
        sink.check_room(to, message.size.into()).map_err(|description| (reason::FULL, description))?;
        Ok(to)
    }

    /// Sends a dead letter to the entity's `forward_dead_letters_to`. Returns false if it has to stay.
    pub fn forward_dead<S: Sink>(
        self,
        sink: &mut S,
        entity: EntityIndex,
        message: &Message,
        id_assigned: bool,
        reason: Option<&str>,
        description: Option<&str>,
    ) -> Result<bool, S::Error> {
        let source = &self.topology.entities[entity];
        if source.forward_dead_letters_to.is_none() {
            return Ok(false);
        }
        let mut message = Message { scheduled_for: None, first_stored_at: None, ..message.clone() };
        // The handler of the target must not answer a workflow's call in the callee's place.
        message.properties.remove(property::WORKFLOW);
        name_the_reason(&mut message, reason, description);
        message.rare_mut().dead_letter_source.get_or_insert_with(|| source.spec.name.clone());
        let mut message = Prepared::exact(message)?;
        message.id_assigned = id_assigned;
        Ok(self.forward(sink, source.forward_dead_letters_to, &message)?.is_ok())
    }
}

/// [`EntitySpec::accepts`], with a dead-letter reason for each failure.
fn validate(spec: &EntitySpec, message: &Prepared, other_reason: &'static str) -> Result<(), Refusal> {
    let (name, size, limit) = (&spec.name, u64::from(message.size), spec.max_message_size);
    if spec.requires_session && message.message.session_id.is_none() {
        return Err((reason::NO_SESSION, format!("{name} requires sessions and the message has no session id")));
    }
    if size > limit {
        return Err((reason::TOO_LARGE, format!("the message has {size} bytes; {name} allows at most {limit}")));
    }
    spec.accepts(&message.message, size).map_err(|error| (other_reason, error.to_string()))
}
