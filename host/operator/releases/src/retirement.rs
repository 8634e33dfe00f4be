//! Retires and restores handlers.
//!
//! A handler can have a file and a deployed version, and either can exist without the other. The roster retires the
//! file and the record retires the deployed version, so a command changes each that applies.

use std::path::PathBuf;

use sprag_api::{Error, Result};
use sprag_core::ids::HandlerName;
use sprag_endpoints::EngineClock;

use crate::{
    folder::control::FolderControl,
    record::{Release, ReleaseRecord},
    serving::{FolderEntry, ServingChoice, decide},
    store::ReleaseStore,
};

pub struct Retirement {
    pub(crate) store: ReleaseStore,
    pub(crate) folder: FolderControl,
    pub(crate) handlers_folder: PathBuf,
    pub(crate) clock: EngineClock,
}

impl Retirement {
    /// The folder comes first, because it refuses a handler that an endpoint lists.
    pub async fn retire(&self, name: &HandlerName) -> Result<()> {
        let has_file = self.folder.retire(name).await?;
        let is_deployed = |serving: ServingChoice| matches!(serving, ServingChoice::Stored(_));
        let has_release = self.change_if(name, is_deployed, |release| release.retire(self.clock.now())).await?;
        if has_file || has_release {
            return Ok(());
        }
        Err(Error::NotFound(format!("there is no handler {:?}; see `sprag handlers`", name.as_str())))
    }

    /// The record comes first, so that the file of a deployed handler does not serve in between.
    pub async fn restore(&self, name: &HandlerName) -> Result<()> {
        let is_retired = |serving: ServingChoice| serving == ServingChoice::RetiredRelease;
        let has_release = self.change_if(name, is_retired, Release::restore).await?;
        let has_file = self.folder.restore(name).await?;
        if has_file || has_release {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "there is no retired file of handler {:?}; to add a handler, copy its file into {}",
            name.as_str(),
            self.handlers_folder.display()
        )))
    }

    /// Changes the handler's release if `applies` holds for what a host without the file serves, and returns true.
    async fn change_if(
        &self,
        name: &HandlerName,
        applies: impl Fn(ServingChoice) -> bool,
        change: impl Fn(&mut Release),
    ) -> Result<bool> {
        let change = |record: &mut ReleaseRecord| match record.get_mut(name) {
            Some(release) if applies(decide(FolderEntry::default(), Some(release))) => {
                change(release);
                Ok(true)
            }
            _ => Ok(false),
        };
        self.store.update(&[], change).await
    }
}
