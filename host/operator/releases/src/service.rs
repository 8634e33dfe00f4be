//! Deploys, rolls back and promotes. Each command checks its switch, commits one change of the record, and audits it.

use std::sync::Arc;

use sprag_api::{
    Caller, Error, Result,
    releases::{
        ActiveVersions, Component, Deploy, HandlerHistory, Percent, Promote, Released, ReleasedHandler, Releases,
        Rollback, ShadowReport,
    },
    view::HealthCheck,
};
use sprag_core::ids::HandlerName;
use sprag_endpoints::{AuditWriter, EndpointDirectory};
use sprag_macros::async_trait;
use sprag_runtime::Registry;

use crate::{
    canary::{failures, kept_calls::KeptCallsReport},
    checks::{SwitchChecks, refuse_unless},
    claims::endpoints_of,
    folder::{
        notices::FileNotices,
        recorder::{FileRecorder, OnConflict, RECORD_STEP},
    },
    history::{HistoryReader, release_of},
    record::{LiveSource, Release, ReleaseRecord, StoredVersion},
    results::{ResultWriter, SAVE_STEP},
    status::StatusBoard,
    steps::StepErrors,
    store::{ReleaseStore, version_of},
    workflows::report::FitReporter,
};

const MAX_LABEL: usize = 200;

/// Implements [`Releases`].
pub struct ReleaseService {
    pub(crate) registry: Arc<Registry>,
    pub(crate) store: ReleaseStore,
    pub(crate) recorder: Arc<FileRecorder>,
    pub(crate) notices: Arc<FileNotices>,
    pub(crate) checks: SwitchChecks,
    pub(crate) workflows: FitReporter,
    pub(crate) history: HistoryReader,
    pub(crate) results: ResultWriter,
    pub(crate) status: Arc<StatusBoard>,
    pub(crate) errors: Arc<StepErrors>,
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
}

#[async_trait]
impl Releases for ReleaseService {
    async fn deploy(&self, components: Vec<Component>, request: Deploy, caller: &Caller) -> Result<Released> {
        let share = trial_share(&request)?;
        let record = self.current_record().await?;
        let mut handlers = Vec::new();
        let mut versions = Vec::new();
        for Component { name, bytes } in &components {
            let handler = self.checks.load(name, bytes.to_vec()).await?;
            self.workflows.check_support(&handler).await?;
            if request.shadow && handler.config().limits.recording == 0 {
                let text = format!("a shadow trial replays recordings, but limits.recording of {name} is 0");
                return Err(Error::Conflict(text));
            }
            let version = StoredVersion {
                label: request.label.clone(),
                by: Some(caller.name.clone()),
                migrations: share.and(request.migrations.clone()),
                ..version_of(&handler, bytes, self.directory.now())
            };
            versions.push((name, version));
            handlers.push(handler);
        }
        let changes = self.checks.type_changes(&record, &handlers)?;
        let problems = self.checks.problems(&changes, request.migrations.as_deref(), caller).await?;
        // A shadow trial changes nothing yet.
        let warnings = refuse_unless(request.force || request.shadow, problems)?;
        let mut fits = Vec::new();
        for handler in &handlers {
            fits.push(self.workflows.report(&record, handler).await?);
        }

        let now = self.directory.now();
        let deploy = |record: &mut ReleaseRecord, name: &HandlerName, version: &StoredVersion| {
            let release = record.entry(name.clone()).or_default();
            if share.is_some() && (release.live.is_none() || release.is_retired) {
                let text = format!("{name} has no live version to compare with; deploy it without a trial");
                return Err(Error::Conflict(text));
            }
            let number = release.add(version.clone());
            Ok(describe(name, release, number, |release| match share.filter(|_| release.live != Some(number)) {
                Some(share) => release.start_trial(number, request.shadow, share, now),
                None => release.make_live(number, LiveSource::Command, now),
            }))
        };
        let deploy_all =
            |record: &mut ReleaseRecord| versions.iter().map(|(name, it)| deploy(record, name, it)).collect();
        let mut deployed: Vec<ReleasedHandler> = self.store.update(&components, deploy_all).await?;
        for (handler, fit) in deployed.iter_mut().zip(fits) {
            handler.workflows = fit;
        }
        let verb = match share {
            None => "deploy",
            Some(_) if request.shadow => "deploy-shadow",
            Some(_) => "deploy-canary",
        };
        Ok(self.audit_release(verb, deployed, warnings, &caller.because(request.reason.clone())).await)
    }

    async fn rollback(&self, name: &HandlerName, request: Rollback, caller: &Caller) -> Result<Released> {
        // A full disk must not prevent a rollback.
        self.errors.note(RECORD_STEP, self.recorder.record(OnConflict::Supersede).await);
        let record = self.store.read().await?;
        let seen = release_of(&record, name)?;
        check_previewed(name, seen, request.previewed)?;
        let target = match (request.to, seen.trial) {
            (Some(number), _) => Some(number),
            (None, Some(_)) => seen.live,
            (None, None) => previous_version(name, seen)?,
        };
        let number = target.ok_or_else(|| {
            Error::Conflict(format!("the live version of {name} replaced no other; choose a version with --to"))
        })?;
        let mut workflows = None;
        // Nothing may keep an operator from ending a trial.
        let warnings = if seen.trial.is_some() && seen.live == Some(number) {
            Vec::new()
        } else {
            let handler = self.checks.load_stored(name, seen, number).await?;
            workflows = self.workflows.report(&record, &handler).await?;
            let changes = self.checks.type_changes(&record, &[handler])?;
            let problems = self.checks.orphans.find(&changes, &caller.cancellation).await?;
            refuse_unless(request.force || request.dry_run, problems)?
        };
        let now = self.directory.now();
        let roll_back = |record: &mut ReleaseRecord| {
            Ok(describe(name, unchanged(record, name, seen)?, number, |release| {
                release.end_trial(format!("{} rolled it back", caller.name), now);
                release.switch(number, LiveSource::Command, now);
            }))
        };
        if request.dry_run {
            return Ok(preview(ReleasedHandler { workflows, ..roll_back(&mut record.clone())? }, warnings));
        }
        let released = ReleasedHandler { workflows, ..self.store.update(&[], roll_back).await? };
        Ok(self.audit_release("rollback", vec![released], warnings, &caller.because(request.reason)).await)
    }

    async fn promote(&self, name: &HandlerName, request: Promote, caller: &Caller) -> Result<Released> {
        let record = self.current_record().await?;
        let seen = release_of(&record, name)?;
        check_previewed(name, seen, request.previewed)?;
        let no_trial =
            || Error::Conflict(format!("{name} has no version on trial; see `sprag handlers history {name}`"));
        let number = seen.trial.ok_or_else(no_trial)?.version;
        let handler = self.checks.load_stored(name, seen, number).await?;
        let workflows = self.workflows.report(&record, &handler).await?;
        let changes = self.checks.type_changes(&record, &[handler])?;
        let needed = seen.versions.get(&number).and_then(|version| version.migrations.as_deref());
        let problems = self.checks.problems(&changes, needed, caller).await?;
        let warnings = refuse_unless(request.force || request.dry_run, problems)?;
        let now = self.directory.now();
        let promote = |record: &mut ReleaseRecord| {
            Ok(describe(name, unchanged(record, name, seen)?, number, |it| {
                it.make_live(number, LiveSource::Command, now)
            }))
        };
        if request.dry_run {
            return Ok(preview(ReleasedHandler { workflows, ..promote(&mut record.clone())? }, warnings));
        }
        let released = ReleasedHandler { workflows, ..self.store.update(&[], promote).await? };
        Ok(self.audit_release("promote", vec![released], warnings, &caller.because(request.reason)).await)
    }

    async fn handler_history(&self, name: &HandlerName) -> Result<HandlerHistory> {
        self.errors.note(RECORD_STEP, self.recorder.record(OnConflict::Wait).await);
        self.errors.note(SAVE_STEP, self.results.save().await);
        self.history.history(name).await
    }

    async fn shadow_report(&self, name: &HandlerName) -> Result<ShadowReport> {
        self.errors.note(SAVE_STEP, self.results.save().await);
        self.history.shadow_report(name).await
    }
}

impl ReleaseService {
    /// Only the failing ones. An endpoint that must wait has a check of its own, which decides readiness.
    pub fn health_checks(&self) -> Vec<HealthCheck> {
        let failing = |name, reason| HealthCheck { name, ok: false, needed: false, reason: Some(reason) };
        let mut checks = Vec::new();
        for error in self.errors.describe() {
            checks.push(failing("releases".to_owned(), error));
        }
        for (name, reason) in self.results.router.pinned.waiting_starts() {
            checks.push(failing(format!("workflows {name}"), reason));
        }
        for (name, reason) in self.notices.declined() {
            checks.push(failing(format!("file {name}"), reason));
        }
        for (name, status) in self.status.applied().statuses {
            for error in status.error.into_iter().chain(status.candidate_error) {
                checks.push(failing(format!("release {name}"), error));
            }
        }
        checks
    }

    /// A file that was recorded after a command would undo it, so the loaded files are recorded first.
    async fn current_record(&self) -> Result<ReleaseRecord> {
        self.recorder.record(OnConflict::Supersede).await?;
        self.store.read().await
    }

    async fn audit_release(
        &self,
        verb: &str,
        handlers: Vec<ReleasedHandler>,
        mut warnings: Vec<String>,
        caller: &Caller,
    ) -> Released {
        let mut audit_error = None;
        for ReleasedHandler { name, version, digest, .. } in &handlers {
            let forced = if warnings.is_empty() { "" } else { ", despite failed checks" };
            let target = format!("{name} version {version} ({digest:.12}){forced}");
            let done = self.audit.record_done(None, caller, verb, target, None, 1).await;
            audit_error = done.audit_error.or(audit_error);
        }
        for handler in &handlers {
            // The change is saved, so a failure here must not fail the command.
            match self.describe_kept_calls(handler).await {
                Ok(sentences) => warnings.extend(sentences),
                Err(error) => warnings.push(format!(
                    "cannot count the calls that failed on the withdrawn version of {}: {error}",
                    handler.name
                )),
            }
        }
        Released { handlers, warnings, audit_error }
    }

    /// One sentence for each endpoint that has failed calls of a canary that this change has withdrawn.
    async fn describe_kept_calls(&self, change: &ReleasedHandler) -> Result<Vec<String>> {
        let mut sentences = Vec::new();
        let Some(number) = change.withdrawn else { return Ok(sentences) };
        let name = &change.name;
        let record = self.store.read().await?;
        let release = release_of(&record, name)?;
        let Some(version) = release.versions.get(&number).filter(|it| it.canary_since.is_some()) else {
            return Ok(sentences);
        };
        for endpoint in &endpoints_of(&self.registry, name) {
            let count = failures::find(&self.directory, endpoint, name, version).await?.calls;
            if count > 0 {
                sentences.push(KeptCallsReport { name, release, version: number, endpoint, count }.describe());
            }
        }
        Ok(sentences)
    }
}

/// The target of a rollback without a trial. After a canary, the operator may mean the canary and not the live version.
fn previous_version(name: &HandlerName, release: &Release) -> Result<Option<u32>> {
    let previous = release.live_version().and_then(|live| live.replaced);
    let Some((canary, live)) = release.ended_canary().zip(release.live) else { return Ok(previous) };
    let back = previous.map(|number| format!("; --to {number} replaces it with the one before")).unwrap_or_default();
    Err(Error::Conflict(format!(
        "the latest deployment of {name} was the canary version {canary}, which has already ended, and version {live} \
         is live. Nothing was changed. To leave that version, choose another with --to{back}"
    )))
}

/// Validates the request. Returns `None` unless it starts a trial.
fn trial_share(request: &Deploy) -> Result<Option<Percent>> {
    let invalid = |text: &str| Err(Error::Invalid(text.to_owned()));
    match request {
        Deploy { label: Some(label), .. } if label.chars().count() > MAX_LABEL => {
            invalid(&format!("a label has at most {MAX_LABEL} characters"))
        }
        Deploy { shadow: true, canary: Some(_), .. } => invalid("`shadow` cannot be combined with `canary`"),
        Deploy { shadow: false, sample: Some(_), .. } => invalid("`sample` needs `shadow`"),
        Deploy { canary: Some(share), .. } if *share == Percent::ALL => {
            invalid("a canary of 100% leaves no live runs to compare with; use a smaller share, or `sprag promote`")
        }
        Deploy { shadow: true, sample, .. } => Ok(Some(sample.unwrap_or(Percent::ALL))),
        Deploy { canary, .. } => Ok(*canary),
    }
}

fn preview(change: ReleasedHandler, warnings: Vec<String>) -> Released {
    Released { handlers: vec![change], warnings, audit_error: None }
}

fn check_previewed(name: &HandlerName, release: &Release, previewed: Option<ActiveVersions>) -> Result<()> {
    let live = release.live.filter(|_| !release.is_retired);
    let trial = release.trial.map(|trial| trial.version);
    if previewed.is_none_or(|previewed| previewed == ActiveVersions { live, trial }) {
        return Ok(());
    }
    let [live, trial] =
        [live, trial].map(|it| it.map_or("no version".to_owned(), |number| format!("version {number}")));
    Err(Error::Conflict(format!("{name} has changed since the preview: {live} is live, and {trial} is on trial")))
}

/// The release, unless its live version or candidate has changed since it was checked.
fn unchanged<'a>(record: &'a mut ReleaseRecord, name: &HandlerName, seen: &Release) -> Result<&'a mut Release> {
    let versions = |release: &Release| (release.live, release.trial.map(|trial| trial.version));
    record.get_mut(name).filter(|release| versions(release) == versions(seen)).ok_or_else(|| {
        Error::Conflict(format!("{name} was changed at the same time; see `sprag handlers history {name}`"))
    })
}

/// Applies a change that concerns version `number`, and describes its result.
fn describe(
    name: &HandlerName,
    release: &mut Release,
    number: u32,
    change: impl FnOnce(&mut Release),
) -> ReleasedHandler {
    let before = release.live;
    let candidate = release.trial.map(|trial| trial.version);
    change(release);
    ReleasedHandler {
        name: name.clone(),
        version: number,
        digest: release.versions.get(&number).map(|version| version.digest.clone()).unwrap_or_default(),
        state: release.state_of(number),
        before,
        withdrawn: candidate.filter(|candidate| *candidate != number),
        workflows: None,
    }
}
