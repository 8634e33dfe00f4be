//! Shows versions, trials and hosts to operators.

use std::sync::Arc;

use sprag_api::{
    Error, Result,
    releases::{HandlerHistory, HandlerVersion, HostVersion, ShadowReport, Trial, VersionState},
};
use sprag_core::ids::HandlerName;
use sprag_endpoints::EngineClock;

use crate::{
    canary::{counts::StoredCounts, kept_calls::KeptCalls},
    record::{Release, ReleaseRecord},
    shadow::stored::read_report,
    status::StatusBoard,
    store::ReleaseStore,
};

const NO_FILE: &str = "it serves no version, because its file is refused, missing, retired or still loading; `sprag handlers` shows which";

pub(crate) struct HistoryReader {
    pub(crate) store: ReleaseStore,
    pub(crate) status: Arc<StatusBoard>,
    pub(crate) clock: EngineClock,
}

impl HistoryReader {
    pub(crate) async fn history(&self, name: &HandlerName) -> Result<HandlerHistory> {
        // In this order, no host is ahead of the record.
        let hosts = self.status.hosts_of(name).await?;
        let record = self.store.read().await?;
        let release = release_of(&record, name)?;
        let counts = StoredCounts::read(self.store.state(), name).await?;
        let kept_calls = KeptCalls::read(self.store.state(), name).await?.counts(release);
        let versions = release.versions.iter().rev().map(|(&number, version)| {
            let state = release.state_of(number);
            let withdrawal = version.withdrawal.as_ref().filter(|_| state == VersionState::Withdrawn);
            HandlerVersion {
                number,
                digest: version.digest.clone(),
                size: version.size as u64,
                label: version.label.clone(),
                by: version.by.clone(),
                at: version.at.into(),
                state,
                withdrawn_because: withdrawal.map(|it| it.reason.clone()),
                calls_not_resubmitted: kept_calls.get(&number).copied().unwrap_or(0),
                counts: counts.of(&version.digest),
            }
        });
        let trial = release.trial.map(|trial| {
            let [live, candidate] = counts.of_trial(&trial);
            Trial {
                version: trial.version,
                state: trial.state(),
                percent: trial.percent,
                started_at: trial.started_at.into(),
                is_active: trial.is_active(self.clock.now()),
                live,
                candidate,
            }
        });
        let hosts = hosts.into_iter().map(|(host, status)| {
            let is_current = status.revision >= release.revision;
            let lacks_file = is_current && status.serving.is_none() && !release.overrides_folder();
            HostVersion {
                host,
                version: status.serving.as_ref().and_then(|digest| release.number_of(digest)),
                is_current,
                error: status.first_error().or_else(|| lacks_file.then(|| NO_FILE.to_owned())),
            }
        });
        Ok(HandlerHistory { name: name.clone(), versions: versions.collect(), trial, hosts: hosts.collect() })
    }

    pub(crate) async fn shadow_report(&self, name: &HandlerName) -> Result<ShadowReport> {
        let record = self.store.read().await?;
        let release = release_of(&record, name)?;
        let stored = read_report(self.store.state(), name).await?;
        let running = release.trial.filter(|trial| trial.is_shadow).and_then(|trial| {
            Some(ShadowReport {
                name: name.clone(),
                version: trial.version,
                digest: release.versions.get(&trial.version)?.digest.clone(),
                started_at: trial.started_at.into(),
                dropped: 0,
                types: Vec::new(),
            })
        });
        let stored = stored.filter(|stored| running.as_ref().is_none_or(|it| it.started_at <= stored.started_at));
        stored.or(running).ok_or_else(|| {
            Error::NotFound(format!("{name} has no shadow report; start a trial with `sprag deploy --shadow`"))
        })
    }
}

pub(crate) fn release_of<'a>(record: &'a ReleaseRecord, name: &HandlerName) -> Result<&'a Release> {
    record.get(name).ok_or_else(|| {
        Error::NotFound(format!("there are no versions of a handler {:?}; see `sprag handlers`", name.as_str()))
    })
}
