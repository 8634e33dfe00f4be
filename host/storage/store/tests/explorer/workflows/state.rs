//! A world with one workflow, and what its surroundings have seen.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::de::DeserializeOwned;
use sprag_core::{
    message::Message,
    time::Timestamp,
    workflow::{Entry, StoredWorkflow, Workflow, keys},
};

use crate::world::World;

pub(super) const WORKFLOW: &str = "Cart";

#[derive(Clone)]
pub(super) struct State {
    pub(super) world: World,
    pub(super) outside: Outside,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Outside {
    pub(super) now: Timestamp,
    /// When each of the scope's messages was durable, by its id, which is its index.
    pub(super) sent: BTreeMap<String, Timestamp>,
    /// Durable, but not in the session's queue yet.
    pub(super) upstream: Vec<Message>,
    pub(super) is_deployed: bool,
    /// The steps and keys that the provider has seen.
    pub(super) requests: BTreeSet<(String, String)>,
    /// The ids of the signals that have become dead letters.
    pub(super) dead_letters: Vec<String>,
}

impl State {
    pub(super) fn stored(&self) -> StoredWorkflow {
        let key = keys::record(&"s".into(), &keys::slot(&WORKFLOW.into()));
        let found = self.world.state(&key);
        StoredWorkflow {
            workflow: found.as_ref().map(|found| Workflow::decode(&found.value).expect("a turn wrote it")),
            version: found.map(|found| found.version).unwrap_or_default(),
            key,
            source: "q".into(),
            retention: Duration::from_secs(3_600),
        }
    }

    pub(super) fn data<T: DeserializeOwned>(&self, key: &str) -> T {
        let found = self.world.state(key).unwrap_or_else(|| panic!("{key} is missing{}", self.world.schedule));
        serde_json::from_slice(&found.value).expect("a turn wrote it")
    }

    /// The entries that are not retracted, with their positions.
    pub(super) fn journal(&self, workflow: &Workflow) -> Vec<(u64, Entry)> {
        let parts = (0..workflow.journal.parts).flat_map(|part| self.data::<Vec<Entry>>(&workflow.journal_key(part)));
        let all = (1..).zip(parts.chain(workflow.journal.tail.clone()));
        all.filter(|(position, _)| !workflow.journal.retracted.contains(position)).collect()
    }
}
