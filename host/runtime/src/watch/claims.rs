//! Decides which loaded files serve when several handle one event type. The order of loading has no part in it.
//!
//! A deployed version wins. Otherwise the handler that serves the type keeps it, and after a restart the one that served
//! it before. Without such a handler, none of the files serves.

use std::{collections::BTreeMap, sync::Arc};

use sprag_core::ids::{EventType, HandlerName};

use super::{Folder, HandlerEvent, Refusal, Seen, roster::Entry};
use crate::{component::LoadError, handler::Handler};

/// A handler's right to an event type. Of two handlers, only a higher rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    New,
    ServedBefore,
    Serving,
}

impl Seen {
    /// Whether its content is about to change or to be read.
    fn is_pending(&self) -> bool {
        self.loading || self.gone_since.is_some() || self.dealt_with != Some(self.stamp)
    }
}

impl Folder {
    /// Installs or refuses each candidate whose rivals are known. A refused one is considered again at every scan.
    pub(super) fn settle_claims(&mut self) {
        for displaced in self.registry.remove_displaced() {
            if let Some(file) = self.files.get_mut(displaced.name()) {
                file.candidate.get_or_insert(displaced);
            }
        }
        let candidates = self.files.iter().filter_map(|(name, file)| Some((name.clone(), file.candidate.clone()?)));
        let decidable = Vec::from_iter(candidates.filter(|(_, handler)| self.can_decide(handler)));
        let mut winners = BTreeMap::new();
        for (name, handler) in decidable {
            if let Some(error) = self.find_rival(&handler) {
                self.refuse_candidate(&handler, error);
                continue;
            }
            // Secrets may have been reloaded during compilation.
            match handler.reconfigure((self.config.configs)(&name)) {
                Ok(configured) => _ = winners.insert(name, (handler, configured)),
                Err(error) => self.refuse_candidate(&handler, error),
            }
        }
        // The previous version of a refused file keeps its types, which a winner may have counted on getting.
        while !winners.is_empty() {
            let configured = Vec::from_iter(winners.values().map(|(_, configured)| Arc::clone(configured)));
            match self.registry.insert_all(configured) {
                Ok(replaced) => {
                    return winners
                        .into_values()
                        .zip(replaced)
                        .for_each(|((it, _), old)| self.report_install(&it, old));
                }
                Err((name, error)) => {
                    let (handler, _) = winners.remove(&name).expect("it is one of those inserted");
                    self.refuse_candidate(&handler, *error);
                }
            }
        }
    }

    fn can_decide(&self, candidate: &Handler) -> bool {
        let name = candidate.name();
        let has_same_types = |old: Arc<Handler>| old.info().event_types == candidate.info().event_types;
        let keeps_types = self.registry.file(name).is_some_and(has_same_types);
        let matters =
            |other: &HandlerName| other == name || (!keeps_types && self.registry.share_endpoint(name, other));
        !self.files.iter().any(|(other, file)| file.is_pending() && matters(other))
    }

    /// The conflict with another file that the candidate does not win.
    fn find_rival(&self, candidate: &Handler) -> Option<LoadError> {
        let name = candidate.name();
        let deployed = self.registry.deployed();
        if deployed.contains(name) {
            return None;
        }
        let mut others = self.files.iter().filter(|(other, _)| *other != name && !deployed.contains(*other));
        others.find_map(|(other, file)| {
            let loaded = file.candidate.clone().or_else(|| self.registry.file(other));
            // A file that no longer loads keeps its types, so that a forgotten copy cannot take them.
            let types = loaded.as_ref().map_or(self.served_before(other), |it| &it.info().event_types);
            let mut shared = types.iter().filter(|it| candidate.info().event_types.contains(it));
            let lost = shared.find(|it| self.rank(name, it) <= self.rank(other, it))?;
            self.registry.conflict(name, other, lost)
        })
    }

    fn served_before(&self, name: &HandlerName) -> &[EventType] {
        match self.config.roster.entries.get(name) {
            Some(Entry::Active { event_types }) => event_types,
            Some(Entry::Retired { .. }) | None => &[],
        }
    }

    fn rank(&self, name: &HandlerName, event_type: &EventType) -> Rank {
        if self.registry.file(name).is_some_and(|it| it.info().event_types.contains(event_type)) {
            Rank::Serving
        } else if self.served_before(name).contains(event_type) {
            Rank::ServedBefore
        } else {
            Rank::New
        }
    }

    fn refuse_candidate(&mut self, candidate: &Handler, error: LoadError) {
        let name = candidate.name().clone();
        if let Some(file) = self.files.get_mut(&name).filter(|_| !matches!(error, LoadError::Claimed { .. })) {
            file.candidate = None;
        }
        let event_types = candidate.info().event_types.clone();
        self.refuse(name, Refusal { digest: Some(candidate.digest()), error, event_types });
    }

    fn report_install(&mut self, handler: &Handler, before: Option<Arc<Handler>>) {
        let name = handler.name().clone();
        let event_types = handler.info().event_types.clone();
        // A handler that returns after this one has taken over its types must not win them back at a restart.
        self.config.roster.entries.retain(|other, entry| match entry {
            Entry::Active { event_types: earlier }
                if !earlier.is_empty()
                    && self.registry.file(other).is_none()
                    && self.registry.share_endpoint(&name, other) =>
            {
                earlier.retain(|it| !event_types.contains(it));
                !earlier.is_empty()
            }
            _ => true,
        });
        self.config.roster.entries.insert(name.clone(), Entry::Active { event_types });
        if let Some(file) = self.files.get_mut(&name) {
            file.candidate = None;
            file.refused = None;
        }
        let digest = handler.digest();
        let took = handler.took();
        let cached = handler.cached();
        self.tell(match before {
            Some(before) => HandlerEvent::Replaced { name, before: before.digest(), digest, took, cached },
            None => HandlerEvent::Loaded { name, digest, took, cached },
        });
    }
}
