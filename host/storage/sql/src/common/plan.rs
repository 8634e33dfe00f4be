//! Applies the store's rules to the writes of one transaction, between its lock phase and its write phase.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use sprag_core::{
    effect::{ExpectedEvent, LeaseEnding},
    ids::EndpointName,
    run::{StateRead, StateWrite, Version},
};
use sprag_store::{
    Error,
    rules::{self, Facts, Standing},
};

use super::{
    fault::Fault,
    row::{Row, bytes, count, number, optional_outcome, state_key},
    write::{ActionEnd, Event, Key, Line, OutgoingRow, Prepared, QueueChange},
};

/// The results of the lock phase.
#[derive(Default)]
pub struct Locked {
    /// Key and token of each fence that exists.
    pub fences: Vec<Row>,
    /// Leases that may end.
    pub leases: HashSet<Key>,
    /// Decisions and records that this transaction inserted.
    pub decisions: HashSet<Key>,
    pub records: HashSet<Key>,
    /// State rows that the [`reads`] find now.
    pub state: Vec<Row>,
    /// Key, outcome and attempt count of each of the [`decided_events`] that exists.
    pub events: Vec<Row>,
}

/// The fences to lock, in lock order.
pub fn fences<'a>(batch: &[&'a Prepared]) -> Vec<&'a Key> {
    BTreeSet::from_iter(batch.iter().flat_map(|write| &write.fence).map(|(key, _)| key)).into_iter().collect()
}

/// The events that must still have the outcome that their writes were decided on, in lock order.
pub fn decided_events<'a>(batch: &[&'a Prepared]) -> Vec<&'a Key> {
    let writes = batch.iter().filter(|write| matches!(write.expects, Some(ExpectedEvent::Decided { .. })));
    BTreeSet::from_iter(writes.flat_map(|write| &write.event).map(|event| &event.hash)).into_iter().collect()
}

/// The state reads to validate, numbered.
pub fn reads<'a>(batch: &[&'a Prepared]) -> Vec<(i64, &'a EndpointName, &'a StateRead)> {
    let all = batch.iter().flat_map(|write| write.reads.iter().map(|read| (&write.endpoint, read)));
    all.zip(0..).map(|((endpoint, read), n)| (n, endpoint, read)).collect()
}

/// A numbered read of one state key.
pub type KeyRead<'a> = (i64, &'a EndpointName, &'a str);

/// The rows of the write phase. They are valid only if every verdict is `Ok`.
#[derive(Default)]
pub struct Plan<'a> {
    /// One per write.
    pub verdicts: Vec<Result<Standing, Error>>,
    /// The last write of each key.
    pub state: BTreeMap<(&'a EndpointName, &'a str), &'a StateWrite>,
    pub leases_over: Vec<&'a Key>,
    pub leases_handed_off: Vec<&'a Key>,
    pub events: Vec<&'a Event>,
    /// Events that must have no outcome yet. A missing row cannot be locked, so their statement has to check this.
    pub first_outcomes: Vec<&'a Event>,
    pub lines: Vec<&'a Line>,
    pub outgoing: Vec<&'a OutgoingRow>,
    pub actions: Vec<&'a ActionEnd>,
    /// Each with whether its write is new.
    pub queues: Vec<(&'a dyn QueueChange, bool)>,
    /// The approximate size of all values.
    pub bytes: usize,
}

impl<'a> Plan<'a> {
    /// Has the effect of committing the writes one after another. A write that scanned must come first.
    pub fn new(batch: &[&'a Prepared], locked: &Locked) -> Result<Self, Fault> {
        let tokens = locked.fences.iter().map(|row| Ok((bytes(row, 0)?, super::fence::token(number(row, 1)?))));
        let tokens = tokens.collect::<Result<HashMap<_, _>, Fault>>()?;
        let mut current: HashMap<i64, Vec<(&str, Version)>> = HashMap::new();
        for row in &locked.state {
            current.entry(number(row, 0)?).or_default().push((state_key(row)?, Version(number(row, 2)?)));
        }
        let mut outcomes = HashMap::new();
        for row in &locked.events {
            if let Some(outcome) = optional_outcome(row, 1)? {
                outcomes.insert(bytes(row, 0)?, (outcome, count(row, 2)?));
            }
        }
        let (mut plan, mut positions) = (Self::default(), 0..);
        for write in batch {
            let mut reads_hold = true;
            for (read, n) in write.reads.iter().zip(&mut positions) {
                let is_overwritten = matches!(read, StateRead::Key { key, .. } if plan.state.contains_key(&(&write.endpoint, key.as_str())));
                reads_hold &= !is_overwritten && rules::read_holds(read, current.remove(&n).unwrap_or_default());
            }
            let recorded = write.records.first().is_some_and(|row| !locked.records.contains(&row.hash));
            let stored = write.event.as_ref().and_then(|event| outcomes.get(&event.hash[..]).copied());
            let verdict = match rules::admit(Facts {
                fenced: write.fence.as_ref().is_some_and(|(key, token)| tokens.get(&key[..]) != Some(token)),
                lease_lost: write.lease.iter().any(|end| end.owner.is_some() && !locked.leases.contains(&end.hash)),
                decided: write.decision.as_ref().is_some_and(|row| !locked.decisions.contains(&row.hash)),
                // The statement that writes the event checks claims and first outcomes, under the row's lock.
                event_changed: rules::is_event_changed(write.expects, stored, recorded),
                recorded,
            }) {
                Ok(Standing::New) if !reads_hold => Err(Error::StateConflict),
                alone if write.must_be_new => rules::admit_to_batch(alone).map(|()| Standing::New),
                alone => alone,
            };
            if let Ok(standing) = verdict {
                plan.add(write, standing, locked);
            }
            plan.verdicts.push(verdict);
        }
        Ok(plan)
    }

    fn add(&mut self, write: &'a Prepared, standing: Standing, locked: &Locked) {
        self.bytes += write.bytes();
        if standing == Standing::New {
            self.state.extend(write.writes.iter().map(|change| ((&write.endpoint, change.key.as_str()), change)));
            self.outgoing.extend(&write.outgoing);
        }
        if let Some(end) = write.lease.as_ref().filter(|end| locked.leases.contains(&end.hash)) {
            let stays = standing == Standing::New && end.how == LeaseEnding::HandedOff && end.owner.is_some();
            if stays { self.leases_handed_off.push(&end.hash) } else { self.leases_over.push(&end.hash) }
        }
        match standing {
            Standing::New if write.expects == Some(ExpectedEvent::Undecided) => {
                self.first_outcomes.extend(&write.event)
            }
            Standing::New | Standing::Recorded => self.events.extend(&write.event),
            Standing::Decided => {}
        }
        self.lines.extend(&write.line);
        self.actions.extend(&write.action);
        self.queues.extend(write.queues.as_deref().map(|change| (change, standing == Standing::New)));
    }
}
