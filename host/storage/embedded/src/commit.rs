//! Commits a batch of decisions: all of their effects in one transaction.
//!
//! There is nothing that could be left undone, so no decision is kept for a redelivery (P1), and parking is a change of place in the same row.

use bytes::Bytes;
use sprag_clock::Instant;
use sprag_core::{
    effect::Effect,
    ids::{EndpointName, MessageId},
    message::LockToken,
};
use sprag_engine::{CommitError, Committed, Decided, Error, Written};

use crate::{
    entity::EntityIndex,
    error::Stop,
    index::{Index, Pin, Pinned, Settled},
    messages::{self, Prepared},
    shared::Shared,
    tracking::{self, PreparedWrite, Standing},
    writer::Tx,
};

/// An effect, ready for the writer.
enum Step {
    Store(Box<PreparedWrite>),
    Enqueue(Box<Prepared>),
    CancelScheduled(MessageId),
    SetState(Option<Bytes>),
    Park(u32),
    Complete,
    DeadLetter { reason: String, description: String },
}

/// A decision, ready for the writer.
struct Plan {
    lock: LockToken,
    message_id: Option<MessageId>,
    steps: Vec<Step>,
}

fn writes(plans: &[Plan]) -> impl Iterator<Item = &PreparedWrite> {
    plans.iter().flat_map(|plan| &plan.steps).filter_map(|step| match step {
        Step::Store(write) => Some(&**write),
        _ => None,
    })
}

impl Step {
    fn new(effect: Effect) -> Result<Self, Error> {
        Ok(match effect {
            Effect::Store(write) => Self::Store(Box::new(PreparedWrite::new(*write, false)?)),
            Effect::Enqueue(message) => Self::Enqueue(Box::new(Prepared::new(*message)?)),
            Effect::CancelScheduled(id) => Self::CancelScheduled(id),
            Effect::SetState(state) => Self::SetState(state.to_bytes().map(Bytes::from)),
            Effect::Park { sequence, copy: _ } => Self::Park(sequence),
            Effect::Complete => Self::Complete,
            Effect::DeadLetter { reason, description } => Self::DeadLetter { reason, description },
        })
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Store(write) => write.bytes(),
            Self::Enqueue(message) => message.bytes(),
            Self::SetState(state) => state.as_ref().map_or(16, Bytes::len),
            _ => 64,
        }
    }
}

/// Pins the delivery that has the given lock.
type PinDelivery<'a> = &'a (dyn Fn(&mut Index, LockToken, Instant) -> Result<Pinned, Error> + Sync);

impl Shared {
    pub(crate) async fn commit(
        &self,
        endpoint: EndpointName,
        entity: EntityIndex,
        batch: Vec<Decided>,
        pin: PinDelivery<'_>,
    ) -> Result<Committed, CommitError> {
        let is_batch = batch.len() > 1;
        let refused = |error: Error| match error {
            Error::LockLost => CommitError::LockLost,
            Error::Refused(_) if is_batch => CommitError::StateConflict,
            Error::Refused(text) => CommitError::Refused(text),
            other => CommitError::Unavailable(other.to_string()),
        };
        let plans =
            batch.into_iter().map(|it| self.plan(entity, it)).collect::<Result<Vec<_>, _>>().map_err(refused)?;
        let transaction = writes(&plans).find_map(PreparedWrite::transaction).filter(|_| !is_batch);
        let bytes = plans.iter().flat_map(|plan| &plan.steps).map(Step::bytes).sum();
        let targets = self.with_index(|index| pin_all(index, &plans, pin)).map_err(refused)?;
        targets.iter().for_each(|target| self.cache.lock().remove(target.slot.seq));
        let mut pins: Vec<_> = targets.iter().map(|target| target.pin.clone()).collect();
        let stored_state = match pins.first() {
            Some(Pin::Session(pin)) => {
                self.with_index(|index| index.entities[entity].sessions.get(&pin.session)?.state.clone())
            }
            _ => None,
        };
        let apply_all = move |tx: &mut Tx<'_>| {
            // Everything that can refuse comes before the first write.
            if tx.topology.entities[entity].is_gone() {
                return Err(CommitError::LockLost.into());
            }
            let standings = if is_batch {
                tracking::examine_batch(tx, &endpoint, writes(&plans), true)?
            } else {
                let examined = writes(&plans).map(|write| tracking::examine(tx, &endpoint, write, true));
                let mut standings = examined.collect::<Result<Vec<_>, _>>()?;
                standings.iter_mut().skip(1).for_each(Standing::forget_event);
                standings
            };
            let committed = Committed { written: Written::Done, sent: 0 };
            let mut progress = Progress { standings: standings.into_iter(), state: stored_state.clone(), committed };
            for (plan, target) in plans.iter().zip(&targets) {
                apply(tx, &endpoint, plan, target, &mut progress)?;
            }
            Ok(progress.committed)
        };
        Ok(match transaction {
            Some(id) => self.finish_run(id, pins.pop(), bytes, apply_all).await?,
            None => self.write_pinned(pins, bytes, apply_all).await?,
        })
    }

    fn plan(&self, entity: EntityIndex, decided: Decided) -> Result<Plan, Error> {
        let steps = decided.commit.effects.into_iter().map(Step::new).collect::<Result<Vec<_>, _>>()?;
        for step in &steps {
            if let Step::Enqueue(message) = step {
                self.topology().entities[entity].spec.accepts(&message.message, 0)?;
            }
        }
        Ok(Plan { lock: decided.delivery.lock, message_id: decided.message_id, steps })
    }
}

/// Pins all deliveries or none.
fn pin_all(index: &mut Index, plans: &[Plan], pin: PinDelivery<'_>) -> Result<Vec<Pinned>, Error> {
    let (now, mut targets) = (Instant::now(), Vec::with_capacity(plans.len()));
    for plan in plans {
        match pin(index, plan.lock, now) {
            Ok(target) => targets.push(target),
            Err(error) => {
                targets.iter().for_each(|target| index.unpin(&target.pin, now));
                return Err(error);
            }
        }
    }
    Ok(targets)
}

/// Passed from each decision of a batch to the next.
struct Progress {
    standings: std::vec::IntoIter<Standing>,
    /// The session's stored state, which is not written again if it is unchanged.
    state: Option<Bytes>,
    committed: Committed,
}

fn apply(
    tx: &mut Tx<'_>,
    endpoint: &EndpointName,
    plan: &Plan,
    target: &Pinned,
    progress: &mut Progress,
) -> Result<(), Stop> {
    let Progress { standings, state, committed } = progress;
    let entity = target.address().entity;
    let (mut parked, mut settled) = (None, None);
    for step in &plan.steps {
        match step {
            Step::Store(write) => {
                let standing = standings.next().expect("one was taken for each");
                let Committed { written, sent } = tracking::write(tx, endpoint, write, standing, true)?;
                committed.sent += sent;
                if written == Written::AlreadyDecided {
                    committed.written = written;
                }
            }
            Step::Enqueue(message) => {
                messages::enqueue(tx, entity, message)?;
            }
            Step::CancelScheduled(id) => {
                messages::cancel_by_id(tx, entity, id)?;
            }
            Step::SetState(new) => {
                if let Pin::Session(pin) = &target.pin
                    && *new != *state
                {
                    messages::set_session_state(tx, entity, &pin.session, new.as_ref())?;
                    state.clone_from(new);
                }
            }
            Step::Park(number) => {
                messages::park(tx, target.slot.seq, *number)?;
                parked = Some(*number);
            }
            Step::Complete => {
                settled = Some(match parked {
                    Some(number) => Settled::AsideAndDone(number),
                    None => {
                        if !target.is_parked {
                            messages::end(tx, target.slot.seq, target.slot.size)?;
                        }
                        Settled::Gone
                    }
                });
            }
            Step::DeadLetter { reason, description } => {
                settled = Some(match target.is_parked {
                    true => Settled::Dead,
                    false => {
                        messages::to_dead_letters(tx, target.address(), target.slot, Some(reason), Some(description))?
                    }
                });
            }
        }
    }
    if let Some(id) = &plan.message_id {
        tracking::decision_done(tx, endpoint, id)?;
    }
    if let Some(how) = settled.or(parked.map(Settled::Aside)) {
        tx.changes.push(target.settled(how));
    }
    Ok(())
}
