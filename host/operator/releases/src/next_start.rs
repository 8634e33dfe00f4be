//! Works out what a host would serve at its next start, without changing anything.
//!
//! An upgrade goes further than a start in two ways. A file that is no earlier version replaces a deployed version that
//! needs a rebuild, and a trial ends if its candidate needs a rebuild.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use serde::Serialize;
use sprag_api::{Error, Result, releases::Component};
use sprag_core::ids::{Digest, HandlerName};
use sprag_runtime::{
    Handler, Registry, Runtime, UNMARKED_NOTICE, is_unmarked,
    registry::{Deployment, NotReady},
    watch::Configs,
};
use sprag_store::shared::{SharedReader, SharedState};

use crate::{
    cache::VersionError,
    chunks,
    claims::endpoints_of,
    components::ComponentLoader,
    folder::{memory::FileMemory, notices::explain_declined, states::FileStates},
    plan::ServingPlan,
    record::{FilePolicy, Release, ReleaseRecord},
    store::{RECORD, ReleaseStore, version_of},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandlerVerdict {
    /// The file in the folder becomes the live version.
    Replaced,
    /// The file in the folder is new, but a command has chosen the live version.
    Declined,
    /// A version that would serve cannot load.
    NeedsRebuild,
    TrialEnds,
    /// It loads, but has run under other rules until now.
    CurrentRules,
}

#[derive(Debug, Clone, Serialize)]
pub struct HandlerFinding {
    pub name: HandlerName,
    pub status: HandlerVerdict,
    pub detail: String,
}

/// The record of an engine or a host group.
pub struct StoredReleases<'a> {
    state: Option<SharedReader<'a>>,
    record: ReleaseRecord,
}

pub struct StartInputs<'a> {
    /// With the files of the folder. It gets the stored versions that would serve.
    pub registry: &'a Registry,
    pub files: &'a FileStates,
    pub runtime: Runtime,
    pub configs: Configs,
    pub data_folder: &'a Path,
    /// Otherwise only declined files, and the stored versions that cannot load, are reported.
    pub is_upgrade: bool,
    pub file_policy: FilePolicy,
}

/// The result of [`StoredReleases::plan`].
#[derive(Default)]
pub struct NextStart {
    pub findings: Vec<HandlerFinding>,
    /// The files that become live versions, and the content of each.
    files: Vec<Arc<Handler>>,
    components: Vec<Component>,
    ended_trials: Vec<HandlerName>,
}

impl<'a> StoredReleases<'a> {
    /// `None` stands for a store that has nothing yet.
    pub async fn read(state: Option<SharedReader<'a>>) -> Result<Self> {
        let record = match state {
            Some(state) => state.get(RECORD).await?.0.unwrap_or_default(),
            None => ReleaseRecord::new(),
        };
        Ok(Self { state, record })
    }

    /// Whether a command has chosen any handler's version.
    pub fn has_deployments(&self) -> bool {
        self.record.values().any(Release::overrides_folder)
    }

    /// Call this before the folder is loaded, so that the files of deployed handlers claim no types.
    pub fn override_files(&self, registry: &Registry) {
        registry.set_deployed(ServingPlan::new(registry, &self.record).overrides(|_| None));
    }

    pub async fn plan(&self, inputs: StartInputs<'_>) -> Result<NextStart> {
        let StartInputs { registry, files, is_upgrade, file_policy, .. } = inputs;
        let mut planner = Planner {
            releases: self,
            registry,
            files,
            is_upgrade,
            file_policy,
            memory: FileMemory::open(inputs.data_folder)?,
            loader: ComponentLoader::new(inputs.runtime, inputs.configs),
            plan: NextStart::default(),
        };
        let in_folder = files.all().into_keys();
        let mut names = BTreeSet::from_iter(in_folder.chain(self.record.keys().cloned()).chain(registry.unavailable()));
        names.retain(|name| !endpoints_of(registry, name).is_empty() && !registry.is_service(name));
        let mut deployed = BTreeMap::new();
        for name in &names {
            match self.record.get(name).filter(|release| release.overrides_folder()) {
                Some(release) => deployed.extend([(name.clone(), planner.plan_deployed(name, release).await?)]),
                None if is_upgrade => planner.plan_file(name)?,
                None => {}
            }
        }
        for (name, conflict) in registry.set_deployed(deployed) {
            planner.note(&name, HandlerVerdict::NeedsRebuild, format!("its live version cannot serve: {conflict}"));
        }
        Ok(planner.plan)
    }
}

struct Planner<'a> {
    releases: &'a StoredReleases<'a>,
    registry: &'a Registry,
    files: &'a FileStates,
    is_upgrade: bool,
    file_policy: FilePolicy,
    memory: FileMemory,
    loader: ComponentLoader,
    plan: NextStart,
}

impl Planner<'_> {
    /// For a handler whose file decides what serves.
    fn plan_file(&mut self, name: &HandlerName) -> Result<()> {
        if let Some(file) = self.registry.file(name) {
            return self.serve_file(file).map(drop);
        }
        let was_live = self.releases.record.get(name).is_some_and(|release| release.live.is_some());
        let is_awaited = |endpoint| match self.registry.ready(endpoint) {
            Err(NotReady::Missing(names)) => was_live && names.contains(name),
            _ => self.registry.unavailable().contains(name),
        };
        if self.refusal(name).is_some() || endpoints_of(self.registry, name).iter().any(is_awaited) {
            self.note(name, HandlerVerdict::NeedsRebuild, self.describe_file(name));
        }
        Ok(())
    }

    async fn plan_deployed(&mut self, name: &HandlerName, release: &Release) -> Result<Deployment> {
        let file = self.registry.file(name);
        if let Some(file) = file.clone().filter(|file| self.is_new_release(release, file)) {
            return self.serve_file(file);
        }
        let is_declined =
            |file: &Handler| release.declines_file(&file.digest().to_string(), self.memory.previous(file));
        if !self.is_upgrade && file.as_deref().is_some_and(is_declined) {
            self.note(name, HandlerVerdict::Declined, explain_declined(&self.files.path_of(name)));
        }
        if release.is_retired {
            return Ok(Deployment::Retired);
        }
        let Some(number) = release.live else { return Ok(Deployment::NotLoaded) };
        let live = match (self.load(name, release, number).await?, file) {
            (Ok(live), _) => live,
            (Err(error), Some(file)) if self.is_obsolete(&error) => {
                let Some(earlier) = release.number_of(&file.digest().to_string()) else { return self.serve_file(file) };
                let detail = format!("live: {error}; its file is the earlier version {earlier}, and not a rebuild");
                self.note(name, HandlerVerdict::NeedsRebuild, detail);
                return Ok(Deployment::NotLoaded);
            }
            (Err(error), file) => {
                let folder = if file.is_some() { String::new() } else { format!("; {}", self.describe_file(name)) };
                self.note(name, HandlerVerdict::NeedsRebuild, format!("live: {error}{folder}"));
                return Ok(Deployment::NotLoaded);
            }
        };
        if let Some(trial) = release.trial
            && let Err(error) = self.load(name, release, trial.version).await?
        {
            let status =
                if self.is_obsolete(&error) { HandlerVerdict::TrialEnds } else { HandlerVerdict::NeedsRebuild };
            self.plan.ended_trials.push(name.clone());
            self.note(name, status, format!("candidate: {error}"));
        }
        Ok(Deployment::Serving(live))
    }

    /// Whether a host that loads the file would make it the live version.
    fn is_new_release(&self, release: &Release, file: &Handler) -> bool {
        let digest = file.digest().to_string();
        let is_live = !release.is_retired && release.live_version().is_some_and(|live| live.digest == digest);
        !is_live && release.yields_to_file(&digest, self.memory.previous(file), self.file_policy)
    }

    fn is_obsolete(&self, error: &VersionError) -> bool {
        self.is_upgrade && matches!(error, VersionError::Refused { source, .. } if source.needs_rebuild())
    }

    fn serve_file(&mut self, file: Arc<Handler>) -> Result<Deployment> {
        if !self.is_upgrade {
            return Ok(Deployment::Serving(file));
        }
        let name = file.name();
        let path = self.files.path_of(name);
        let bytes = sprag_runtime::read_component(&path)
            .map_err(|error| Error::Invalid(format!("{}: {error}", path.display())))?;
        if Digest::of(&bytes) != file.digest() {
            return Err(Error::Conflict(format!("{} has changed meanwhile; try again", path.display())));
        }
        if let Some(release) = self.releases.record.get(name)
            && let Some(live) = release.live.filter(|live| release.number_of(&file.digest().to_string()) != Some(*live))
        {
            self.note(name, HandlerVerdict::Replaced, format!("{} replaces version {live}", path.display()));
            if let Some(trial) = release.trial {
                let detail = format!("the file also ends the trial of version {}", trial.version);
                self.note(name, HandlerVerdict::TrialEnds, detail);
            }
        }
        self.note_rules(name, &bytes);
        self.plan.files.push(Arc::clone(&file));
        self.plan.components.push(Component { name: name.clone(), bytes: bytes.into() });
        Ok(Deployment::Serving(file))
    }

    /// The outer error means that the store is unavailable.
    async fn load(
        &mut self,
        name: &HandlerName,
        release: &Release,
        number: u32,
    ) -> Result<std::result::Result<Arc<Handler>, VersionError>> {
        let (Some(state), Some(version)) = (self.releases.state, release.versions.get(&number)) else {
            return Ok(Err(VersionError::Purged { number }));
        };
        let Some(bytes) = chunks::read(state, name, version).await? else {
            return Ok(Err(VersionError::Damaged { number }));
        };
        let loaded = self.loader.load(name, bytes.clone()).await;
        if loaded.is_ok() {
            self.note_rules(name, &bytes);
        }
        Ok(loaded.map_err(|source| VersionError::Refused { number, source }))
    }

    fn note_rules(&mut self, name: &HandlerName, component: &[u8]) {
        let is_noted = |it: &HandlerFinding| it.name == *name && it.status == HandlerVerdict::CurrentRules;
        if self.is_upgrade && is_unmarked(component) && !self.plan.findings.iter().any(is_noted) {
            self.note(name, HandlerVerdict::CurrentRules, UNMARKED_NOTICE.to_owned());
        }
    }

    fn refusal(&self, name: &HandlerName) -> Option<String> {
        self.files.all().remove(name)?.error.map(|error| error.to_string())
    }

    /// Why the folder has no loaded file for the handler.
    fn describe_file(&self, name: &HandlerName) -> String {
        let path = self.files.path_of(name);
        match self.refusal(name) {
            Some(error) => format!("{}: {error}", path.display()),
            None => format!("{} is missing or retired", path.display()),
        }
    }

    fn note(&mut self, name: &HandlerName, status: HandlerVerdict, detail: String) {
        self.plan.findings.push(HandlerFinding { name: name.clone(), status, detail });
    }
}

impl NextStart {
    /// For an upgrade: makes the planned files the live versions, in one commit. The earlier versions stay stored.
    pub async fn commit(&self, state: SharedState) -> Result<()> {
        let now = state.store().now().await?;
        let switch = |record: &mut ReleaseRecord| {
            for name in &self.ended_trials {
                record
                    .entry(name.clone())
                    .or_default()
                    .end_trial("it needs a rebuild for this release".to_owned(), now);
            }
            for (file, component) in self.files.iter().zip(&self.components) {
                record.entry(file.name().clone()).or_default().serve_file(version_of(file, &component.bytes, now));
            }
            Ok(())
        };
        ReleaseStore::new(state, Arc::default()).update(&self.components, switch).await
    }
}
