//! An endpoint's mode in its store. The record's version is the endpoint's fencing token.
//!
//! A change takes two writes. The first fences the hosts of the old mode, so that they can leave no further work. The
//! second follows the search for that work, and fails if a host has started in the old mode in between.

use serde::{Deserialize, Serialize};
use sprag_config::SourceMode;
use sprag_core::run::Version;
use sprag_store::{ENDPOINT_FENCE_KEY, Error, shared::SharedState};

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct ModeRecord {
    pub(super) mode: SourceMode,
    /// A host has begun to leave `mode`.
    is_changing: bool,
}

impl ModeRecord {
    pub(super) fn active(mode: SourceMode) -> Self {
        Self { mode, is_changing: false }
    }
}

pub(super) struct StoredMode {
    /// In the endpoint's own namespace.
    pub(super) state: SharedState,
    pub(super) configured: SourceMode,
}

impl StoredMode {
    /// An endpoint that has never left direct mode has no record.
    pub(super) async fn read(&self) -> Result<(ModeRecord, Version), Error> {
        let (record, version) = self.state.get(ENDPOINT_FENCE_KEY).await?;
        Ok((record.unwrap_or(ModeRecord::active(SourceMode::Direct)), version))
    }

    /// Revokes the other mode's token. Returns the version for [`Self::activate`].
    pub(super) async fn begin_change(&self) -> Result<Version, Error> {
        loop {
            let (record, version) = self.read().await?;
            if record.is_changing || record.mode == self.configured {
                return Ok(version);
            }
            let changing = ModeRecord { is_changing: true, ..record };
            self.state.compare_and_set(ENDPOINT_FENCE_KEY, version, &changing, None).await?;
        }
    }

    /// Finishes `change`, or cancels a change away from the configured mode. Returns the token, or `None` if the other
    /// mode has been activated since this host's check.
    pub(super) async fn activate(&self, change: Option<Version>) -> Result<Option<Version>, Error> {
        let active = ModeRecord::active(self.configured);
        loop {
            let (record, version) = self.read().await?;
            if record == active {
                return Ok(Some(version));
            }
            if record.mode != self.configured && change != Some(version) {
                return Ok(None);
            }
            self.state.compare_and_set(ENDPOINT_FENCE_KEY, version, &active, None).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprag_store::memory::MemoryStore;

    use super::*;

    #[test]
    fn a_start_and_a_change_of_mode_exclude_each_other() {
        assert!(sprag_core::call::is_key(ENDPOINT_FENCE_KEY), "handlers must not reach the record");
        sprag_clock::simulate(1, async {
            let state = SharedState::new(Arc::new(MemoryStore::new()));
            let [direct, connector] = [SourceMode::Direct, SourceMode::Connector]
                .map(|configured| StoredMode { state: state.clone(), configured });
            for (old, new) in [(&direct, &connector), (&connector, &direct)] {
                let token = old.activate(None).await.unwrap().unwrap();
                assert_eq!(old.activate(None).await.unwrap(), Some(token), "hosts of one mode share the token");

                let change = new.begin_change().await.unwrap();
                assert_ne!(change, token);
                assert!(old.activate(None).await.unwrap().is_some());
                assert_eq!(new.activate(Some(change)).await.unwrap(), None, "a host has started after the check");

                let change = new.begin_change().await.unwrap();
                assert_eq!(new.begin_change().await.unwrap(), change, "two hosts may make the same change");
                let token = new.activate(Some(change)).await.unwrap().unwrap();
                assert_eq!(new.activate(Some(change)).await.unwrap(), Some(token));
                assert_eq!(old.activate(None).await.unwrap(), None, "a starting host must not undo the change");
            }
        });
    }
}
