//! Opens a host's handler versions, and connects the parts of this crate.
//!
//! This takes two steps, because a host without a configuration file derives its endpoints from its handlers.

use std::{path::PathBuf, sync::Arc};

use sprag_api::{Result, shared::SharedState};
use sprag_core::seal::Seal;
use sprag_endpoints::{AuditWriter, EndpointDirectory, EngineClock, MessageMasking};
use sprag_runtime::{
    Registry, Runtime,
    watch::{Configs, Control},
};
use sprag_schedules::Schedule;
use sprag_store::{jobs::Jobs, membership::Membership};
use sprag_worker::{handlers::Handlers, signal::Signals};
use tokio::sync::{Notify, watch};

use crate::{
    cache::VersionCache,
    canary::{resubmission::Resubmitter, stranded::StrandedCounter},
    catalog::{HandlerCatalog, ShowLimits},
    checks::{MigrationCheck, SwitchChecks},
    claims::UncheckedChanges,
    components::{ComponentLoader, HandlerReloader},
    folder::{
        control::FolderControl, memory::FileMemory, notices::FileNotices, recorder::FileRecorder, states::FileStates,
    },
    follower::RecordFollower,
    group::{GroupConfig, GroupMember},
    history::HistoryReader,
    loader::VersionLoader,
    orphans::OrphanSearch,
    plan::ServingPlan,
    record::FilePolicy,
    results::ResultWriter,
    retirement::Retirement,
    router::VersionRouter,
    service::ReleaseService,
    shadow::ShadowFactory,
    status::{STATUS_KEYS, StatusBoard},
    steps::StepErrors,
    store::ReleaseStore,
    supervisor::TrialSupervisor,
    tasks::ReleaseTasks,
    workflows::{mover::WorkflowMover, pinned::PinnedVersions, report::FitReporter},
};

pub struct VersionsConfig {
    pub membership: Membership,
    /// The engine's state.
    pub state: SharedState,
    /// Other hosts may use the same state.
    pub is_shared: bool,
    /// Holds the versions instead of the engine.
    pub group: Option<GroupConfig>,
    pub runtime: Runtime,
    pub registry: Arc<Registry>,
    pub configs: Configs,
    pub migrations: Arc<dyn MigrationCheck>,
    pub handlers_folder: PathBuf,
    pub file_policy: FilePolicy,
    pub data_folder: PathBuf,
    /// Becomes true when the files that were in the folder at the start are loaded or refused.
    pub has_scanned: watch::Receiver<bool>,
}

/// The parts of a host that exist only once its endpoints do.
pub struct ReleaseContext {
    pub directory: EndpointDirectory,
    pub masking: MessageMasking,
    pub seal: Seal,
    pub signals: Signals,
    /// A switch must not leave their types without a handler.
    pub schedules: Vec<Schedule>,
}

/// The handler versions of a host that is starting. [`Self::into_service`] distributes its parts.
pub struct HandlerVersions {
    registry: Arc<Registry>,
    store: ReleaseStore,
    components: Arc<ComponentLoader>,
    router: Arc<VersionRouter>,
    status: Arc<StatusBoard>,
    notices: Arc<FileNotices>,
    wake_follower: Arc<Notify>,
    migrations: Arc<dyn MigrationCheck>,
    jobs: Jobs,
    engine: SharedState,
    group: Option<GroupMember>,
    file_memory: FileMemory,
    file_policy: FilePolicy,
    handlers_folder: PathBuf,
    has_scanned: watch::Receiver<bool>,
}

impl HandlerVersions {
    /// Call this before the watcher starts, so that no message runs on a file that a deployment has replaced.
    pub async fn open(config: VersionsConfig) -> Result<Self> {
        let registry = config.registry;
        let wake_follower = Arc::new(Notify::new());
        let engine = config.state;
        let state = config.group.as_ref().map_or(&engine, |group| &group.state).clone();
        let group = match config.group {
            Some(group) => Some(GroupMember::join(engine.clone(), group, config.membership.id()).await?),
            None => None,
        };
        let store = ReleaseStore::new(state.clone(), Arc::clone(&wake_follower));
        let record = store.read().await?;
        registry.set_deployed(ServingPlan::new(&registry, &record).overrides(|_| None));
        let components = Arc::new(ComponentLoader::new(config.runtime, config.configs));
        let pinned = PinnedVersions::new(Arc::clone(&registry), store.clone(), Arc::clone(&components));
        pinned.follow(&record);
        let router = Arc::new(VersionRouter::new(Arc::clone(&registry), pinned));
        let peers = (config.is_shared || group.is_some()).then(|| config.membership.topic(state, STATUS_KEYS));
        Ok(Self {
            file_memory: FileMemory::open(&config.data_folder)?,
            jobs: Jobs::new(Arc::clone(engine.store()), config.is_shared.then_some(config.membership)),
            engine,
            group,
            components,
            status: Arc::new(StatusBoard::new(Arc::clone(&registry), Arc::clone(&router), peers)),
            notices: Arc::new(FileNotices::new(Arc::clone(&registry), config.handlers_folder.clone())),
            migrations: config.migrations,
            file_policy: config.file_policy,
            handlers_folder: config.handlers_folder,
            has_scanned: config.has_scanned,
            registry,
            store,
            router,
            wake_follower,
        })
    }

    /// The handlers for the worker.
    pub fn router(&self) -> Arc<dyn Handlers> {
        self.router.clone()
    }

    pub fn reloader(&self, watcher: Control) -> HandlerReloader {
        HandlerReloader {
            watcher,
            components: Arc::clone(&self.components),
            wake_follower: Arc::clone(&self.wake_follower),
        }
    }

    pub fn catalog(
        &self,
        files: Arc<FileStates>,
        folder: FolderControl,
        clock: EngineClock,
        show_limits: ShowLimits,
    ) -> HandlerCatalog {
        let handlers_folder = self.handlers_folder.clone();
        HandlerCatalog {
            registry: Arc::clone(&self.registry),
            router: Arc::clone(&self.router),
            status: Arc::clone(&self.status),
            notices: Arc::clone(&self.notices),
            retirement: Retirement { store: self.store.clone(), folder, handlers_folder, clock },
            files,
            show_limits,
        }
    }

    /// Deployed versions serve only while the tasks run.
    pub fn into_service(self, context: ReleaseContext) -> (ReleaseService, ReleaseTasks) {
        let Self { registry, store, components, router, status, .. } = self;
        let ReleaseContext { directory, masking, seal, signals, schedules } = context;
        let audit = AuditWriter::new(directory.clone());
        let clock = directory.clock().clone();
        let errors = Arc::new(StepErrors::default());
        let unchecked = UncheckedChanges::default();
        let orphans = OrphanSearch { directory: directory.clone(), seal: seal.clone(), schedules: schedules.into() };
        let results = ResultWriter { state: store.state().clone(), router: router.clone(), status: status.clone() };
        let recorder = Arc::new(FileRecorder {
            registry: registry.clone(),
            store: store.clone(),
            memory: self.file_memory.into(),
            folder: self.handlers_folder,
            policy: self.file_policy,
            has_scanned: self.has_scanned,
            unchecked: unchecked.clone(),
            clock: clock.clone(),
        });
        let service = ReleaseService {
            registry: registry.clone(),
            store: store.clone(),
            recorder: recorder.clone(),
            notices: self.notices.clone(),
            checks: SwitchChecks {
                registry: registry.clone(),
                store: store.clone(),
                components: components.clone(),
                orphans: orphans.clone(),
                migrations: self.migrations,
            },
            workflows: FitReporter { registry: registry.clone(), directory: directory.clone() },
            history: HistoryReader { store: store.clone(), status: status.clone(), clock: clock.clone() },
            results: results.clone(),
            status: status.clone(),
            errors: errors.clone(),
            directory: directory.clone(),
            audit: audit.clone(),
        };
        let loader = VersionLoader {
            registry: registry.clone(),
            store: store.clone(),
            cache: VersionCache::new(registry.clone(), store.clone(), components),
            router: router.clone(),
            status: status.clone(),
            shadows: ShadowFactory::new(directory.clone(), masking),
            clock: clock.clone(),
            signals,
            has_switched: false,
        };
        let follower = RecordFollower {
            registry: registry.clone(),
            recorder,
            loader,
            notices: self.notices,
            unchecked: unchecked.clone(),
            orphans,
            errors: errors.clone(),
            wake: self.wake_follower,
        };
        let mover = WorkflowMover {
            jobs: self.jobs,
            engine: self.engine,
            group: self.group.clone(),
            registry: registry.clone(),
            router: router.clone(),
            store: store.clone(),
            status: status.clone(),
            directory: directory.clone(),
            errors: errors.clone(),
        };
        let resubmitter = Resubmitter {
            registry,
            router: router.clone(),
            state: store.state().clone(),
            status: status.clone(),
            directory: directory.clone(),
            audit: audit.clone(),
            unchecked,
            errors: errors.clone(),
        };
        let stranded = StrandedCounter {
            store: store.clone(),
            router: router.clone(),
            results: results.clone(),
            directory,
            seal,
            errors: errors.clone(),
        };
        let supervisor = TrialSupervisor { store, router, status, results, audit, clock, errors };
        (service, ReleaseTasks { follower, mover, resubmitter, stranded, supervisor, group: self.group })
    }
}
