//! Commits a batch of decisions: all of their effects in one transaction.
//!
//! There is nothing that could be left undone, so no decision is kept for a redelivery (P1), and parking is a change of place in the same row.

use bytes::Bytes;
use sprag_core::{
    effect::Effect,
    ids::{EndpointName, MessageId},
    message::LockToken,
};
use sprag_engine::{CommitError, Committed, Decided, Error, Written};
use sprag_transport::Settlement;

use crate::{
    entity::EntityIndex,
    error::Stop,
    index::{Index, Pinned, Scope, Settled},
    messages::{self, Prepared, Settle},
    receiver::Receiver,
    shared::Shared,
    sql::transaction::Transactions,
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
    Settle(Settle),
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
            Effect::Complete => Self::Settle(Settle::Complete),
            Effect::DeadLetter { reason, description } => {
                Self::Settle(Settlement::DeadLetter { reason, description }.into())
            }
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

pub(super) async fn commit(
    receiver: &Receiver,
    transactions: &Transactions,
    endpoint: EndpointName,
    batch: Vec<Decided>,
) -> Result<Committed, CommitError> {
    let (shared, scope, entity) = (&receiver.shared, &receiver.scope, receiver.scope.at.entity);
    let is_batch = batch.len() > 1;
    let refused = |error: Error| match error {
        Error::LockLost => CommitError::LockLost,
        Error::Refused(_) if is_batch => CommitError::StateConflict,
        Error::Refused(text) => CommitError::Refused(text),
        other => CommitError::Unavailable(other.to_string()),
    };
    let plans = batch.into_iter().map(|it| plan(shared, entity, it)).collect::<Result<Vec<_>, _>>().map_err(refused)?;
    let transaction = writes(&plans).find_map(PreparedWrite::transaction).filter(|_| !is_batch);
    let bytes = plans.iter().flat_map(|plan| &plan.steps).map(Step::bytes).sum();
    let pinned = shared.with_index(|index| {
        Ok((pin_all(index, scope, &plans)?, index.held(scope).ok().and_then(|session| session.state.clone())))
    });
    let (targets, stored_state) = pinned.map_err(refused)?;
    targets.iter().for_each(|target| shared.cache.lock().remove(target.slot.seq));
    let mut pins: Vec<_> = targets.iter().map(|target| target.pin.clone()).collect();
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
        let committed = Committed { written: Written::Done, sent: 0, record_version: None };
        let mut progress = Progress { standings: standings.into_iter(), state: stored_state.clone(), committed };
        for (plan, target) in plans.iter().zip(&targets) {
            apply(tx, &endpoint, plan, target, &mut progress)?;
        }
        Ok(progress.committed)
    };
    Ok(match transaction {
        Some(id) => transactions.commit(id, pins.pop(), bytes, apply_all).await?,
        None => shared.write_pinned(pins, bytes, apply_all).await?,
    })
}

fn plan(shared: &Shared, entity: EntityIndex, decided: Decided) -> Result<Plan, Error> {
    let steps = decided.commit.effects.into_iter().map(Step::new).collect::<Result<Vec<_>, _>>()?;
    for step in &steps {
        if let Step::Enqueue(message) = step {
            shared.topology().entities[entity].spec.accepts(&message.message, 0)?;
        }
    }
    Ok(Plan { lock: decided.delivery.lock, message_id: decided.message_id, steps })
}

/// Pins all deliveries or none.
fn pin_all(index: &mut Index, scope: &Scope, plans: &[Plan]) -> Result<Vec<Pinned>, Error> {
    let mut targets = Vec::with_capacity(plans.len());
    for plan in plans {
        match index.confirm(scope, plan.lock.0).and_then(|()| index.pin(scope, plan.lock.0)) {
            Ok(target) => targets.push(target),
            Err(error) => {
                targets.iter().for_each(|target| index.unpin(&target.pin));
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
    let entity = target.pin.scope.at.entity;
    let (mut parked, mut settled) = (None, None);
    for step in &plan.steps {
        match step {
            Step::Store(write) => {
                let standing = standings.next().expect("one was taken for each");
                let Committed { written, sent, record_version } = tracking::write(tx, endpoint, write, standing, true)?;
                committed.sent += sent;
                committed.record_version = record_version;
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
                if let Some(session) = target.pin.scope.session_id()
                    && *new != *state
                {
                    messages::set_session_state(tx, entity, session, new.as_ref())?;
                    state.clone_from(new);
                }
            }
            Step::Park(number) => {
                messages::park(tx, target.slot.seq, *number)?;
                parked = Some(*number);
            }
            Step::Settle(Settle::Complete) if parked.is_some() => settled = parked.map(Settled::ParkedAndCompleted),
            Step::Settle(how) => settled = Some(messages::settle(tx, target, how)?),
        }
    }
    if let Some(id) = &plan.message_id {
        tracking::decision_done(tx, endpoint, id)?;
    }
    if let Some(how) = settled.or(parked.map(Settled::Parked)) {
        tx.change(target.settled(how));
    }
    Ok(())
}
