//! Reports this host's status and counts, and activates and withdraws canaries.
//!
//! Every host does this. Each decision is a conditional change of the record, so none needs a leader.

use std::{sync::Arc, time::Duration};

use sprag_api::Result;
use sprag_core::ids::HandlerName;
use sprag_endpoints::{AuditWriter, EngineClock};
use tokio::time::Instant;

use crate::{
    canary::counts::StoredCounts,
    record::{Release, ReleaseRecord, StoredTrial},
    results::{ResultWriter, SAVE_STEP},
    router::VersionRouter,
    status::StatusBoard,
    steps::{POLL_INTERVAL, StepErrors, automatic},
    store::ReleaseStore,
};

/// How often run counts are saved while no trial needs them sooner.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Long enough for every host to read the time at which a canary becomes active.
const ACTIVATION_DELAY: Duration = Duration::from_secs(3);

pub(crate) struct TrialSupervisor {
    pub(crate) store: ReleaseStore,
    pub(crate) router: Arc<VersionRouter>,
    pub(crate) status: Arc<StatusBoard>,
    pub(crate) results: ResultWriter,
    pub(crate) audit: AuditWriter,
    pub(crate) clock: EngineClock,
    pub(crate) errors: Arc<StepErrors>,
}

impl TrialSupervisor {
    pub(crate) async fn run(&self) {
        let mut next_save = Instant::now();
        loop {
            let record = self.status.record();
            let is_due = next_save <= Instant::now();
            if is_due {
                next_save = Instant::now() + SAVE_INTERVAL;
            }
            self.router.routes.forget_drained_canaries();
            self.errors.note("report this host's versions", self.status.announce().await);
            if is_due || record.values().any(|release| release.trial.is_some()) {
                self.errors.note(SAVE_STEP, self.results.save().await);
            }
            self.errors.note("supervise the trials", self.supervise(&record).await);
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.status.changed() => {}
            }
        }
    }

    /// Withdraws this host's status, and saves its last results.
    pub(crate) async fn leave(self) -> Result<()> {
        self.status.withdraw().await?;
        self.results.save().await
    }

    async fn supervise(&self, record: &ReleaseRecord) -> Result<()> {
        for (name, release) in record {
            if let Some(canary) = release.canary() {
                self.supervise_canary(name, release, canary).await?;
            }
        }
        Ok(())
    }

    async fn supervise_canary(&self, name: &HandlerName, release: &Release, canary: StoredTrial) -> Result<()> {
        let hosts = self.status.hosts_of(name).await?;
        let current = || hosts.iter().filter(|(_, status)| status.revision == release.revision);
        let failures = StoredCounts::read(self.store.state(), name).await?.verdict(&canary);
        let load_error = current().find_map(|(host, it)| Some(format!("host {host} {}", it.candidate_error.as_ref()?)));
        let now = self.clock.now();
        if let Some(reason) = load_error.or(failures) {
            if self.change(name, release, |release| release.end_trial(reason.clone(), now)).await? {
                tracing::warn!(handler = %name, version = canary.version, "the canary was withdrawn: {reason}");
                let target = format!("{name} version {}", canary.version);
                self.audit.record_done(None, &automatic(reason), "withdraw-canary", target, None, 1).await;
            }
        } else if canary.active_from.is_none() && current().count() == hosts.len() {
            let delay = if self.status.is_shared() { ACTIVATION_DELAY } else { Duration::ZERO };
            let active = StoredTrial { active_from: Some(now.after(delay)), ..canary };
            self.change(name, release, |release| release.trial = Some(active)).await?;
        }
        Ok(())
    }

    /// Returns false, and changes nothing, if the release has changed since it was `seen`.
    async fn change(&self, name: &HandlerName, seen: &Release, change: impl Fn(&mut Release)) -> Result<bool> {
        let if_unchanged = |record: &mut ReleaseRecord| {
            let Some(release) = record.get_mut(name).filter(|it| it.revision == seen.revision) else {
                return Ok(false);
            };
            change(release);
            Ok(true)
        };
        self.store.update(&[], if_unchanged).await
    }
}
