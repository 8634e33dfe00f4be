//! Builds the services of one host.

use std::sync::Arc;

use sprag_api::{Operations, mask::Masks};
use sprag_core::seal::Seal;
use sprag_endpoints::{AuditWriter, EndpointDirectory, MessageMasking};
use sprag_releases::HandlerCatalog;
use sprag_store::{jobs::Jobs, memory::MemoryStore};
use sprag_worker::{handlers::Handlers, signal::Signals};

use crate::{
    actions::ActionService,
    audit::AuditService,
    cluster::Cluster,
    entities::{EntityService, EntityStore},
    erasure::{ErasureConfig, ErasureService},
    error_masks::ErrorMaskService,
    events::EventService,
    exchange::ExchangeService,
    group_repair::GroupRepair,
    handlers::HandlerService,
    health_checks::HealthChecks,
    inbox::InboxService,
    intake::EndpointService,
    job_queue::JobQueue,
    jobs::JobService,
    letters::DeadLetterService,
    monitoring::MonitoringService,
    outbox::OutboxService,
    outcomes::OutcomeService,
    queues::QueueService,
    rates::Rates,
    record::RecordService,
    recovery::engine::WorkflowEngine,
    replay::ReplayService,
    scheduled::ScheduledMessageService,
    session_detail::SessionDetailService,
    sessions::SessionService,
    state::StateService,
    storage::{Backup, StorageService},
    watchdog::WatchdogReport,
    workflows::WorkflowService,
};

/// The events or sessions in one batch of a job.
pub const BATCH_SIZE: usize = 200;

/// The parts of a host that the services use. A request that needs an absent part is refused.
pub struct OperationsConfig {
    pub directory: EndpointDirectory,
    /// What the worker runs. An endpoint is ready when its handlers are loaded.
    pub handlers: Arc<dyn Handlers>,
    pub seal: Seal,
    /// The source of live events.
    pub signals: Signals,
    pub rates: Arc<Rates>,
    /// The parts of payloads that operators do not see.
    pub masks: Masks,
    /// `None` if the host runs no components. It then lists no handlers.
    pub catalog: Option<Arc<HandlerCatalog>>,
    pub backup: Option<Arc<dyn Backup>>,
    /// Includes the other hosts in live events and counts.
    pub cluster: Option<Arc<Cluster>>,
    pub entities: Option<Arc<dyn EntityStore>>,
    pub erasure: Option<ErasureConfig>,
    pub jobs: Jobs,
    pub batch_size: usize,
    pub other_checks: HealthChecks,
    pub watchdog: WatchdogReport,
}

impl OperationsConfig {
    /// A configuration without masks and without the optional parts. Its jobs are kept in memory.
    pub fn new(
        directory: EndpointDirectory,
        handlers: Arc<dyn Handlers>,
        seal: Seal,
        signals: Signals,
        rates: Arc<Rates>,
    ) -> Self {
        Self {
            directory,
            handlers,
            seal,
            signals,
            rates,
            masks: Masks::default(),
            catalog: None,
            backup: None,
            cluster: None,
            entities: None,
            erasure: None,
            jobs: Jobs::new(Arc::new(MemoryStore::new()), None),
            batch_size: BATCH_SIZE,
            other_checks: Arc::new(Vec::new),
            watchdog: WatchdogReport::default(),
        }
    }
}

pub fn build(config: OperationsConfig) -> Operations {
    let directory = config.directory;
    let audit = AuditWriter::new(directory.clone());
    let masking = MessageMasking::new(config.masks, directory.clone());
    // Other services use these.
    let queue = JobQueue { jobs: config.jobs.clone(), batch_size: config.batch_size };
    let groups = Arc::new(GroupRepair {
        directory: directory.clone(),
        audit: audit.clone(),
        masking: masking.clone(),
        seal: config.seal.clone(),
        queue: queue.clone(),
    });
    let actions = Arc::new(ActionService {
        groups: Arc::clone(&groups),
        directory: directory.clone(),
        audit: audit.clone(),
        masking: masking.clone(),
        seal: config.seal.clone(),
    });
    let entities = Arc::new(EntityService {
        directory: directory.clone(),
        audit: audit.clone(),
        store: config.entities,
        workflows: config
            .erasure
            .as_ref()
            .map(|erasure| WorkflowEngine { directory: directory.clone(), store: Arc::clone(&erasure.store.it) }),
        cluster: config.cluster.clone(),
    });
    let events =
        Arc::new(EventService { directory: directory.clone(), masking: masking.clone(), seal: config.seal.clone() });
    let queues =
        Arc::new(QueueService { directory: directory.clone(), masking: masking.clone(), seal: config.seal.clone() });
    let error_masks = Arc::new(ErrorMaskService {
        directory: directory.clone(),
        masking: masking.clone(),
        seal: config.seal.clone(),
    });
    let state = Arc::new(StateService { directory: directory.clone(), audit: audit.clone(), masking: masking.clone() });
    let workflows = Arc::new(WorkflowService {
        directory: directory.clone(),
        audit: audit.clone(),
        masking: masking.clone(),
        actions: Arc::clone(&actions),
    });
    let erasure = Arc::new(ErasureService {
        directory: directory.clone(),
        audit: audit.clone(),
        handlers: Arc::clone(&config.handlers),
        config: config.erasure,
        queue,
    });
    Operations {
        audit: Arc::new(AuditService { directory: directory.clone(), audit: audit.clone() }),
        dead_letters: Arc::new(DeadLetterService {
            directory: directory.clone(),
            audit: audit.clone(),
            masking: masking.clone(),
            seal: config.seal.clone(),
            signals: config.signals.clone(),
            queues: Arc::clone(&queues),
        }),
        endpoints: Arc::new(EndpointService {
            directory: directory.clone(),
            audit: audit.clone(),
            masking: masking.clone(),
            handlers: Arc::clone(&config.handlers),
            catalog: config.catalog.clone(),
            cluster: config.cluster.clone(),
            other_checks: Arc::clone(&config.other_checks),
        }),
        erasure: erasure.clone(),
        jobs: Arc::new(JobService { directory: directory.clone(), jobs: config.jobs, groups, erasure }),
        exchange: Arc::new(ExchangeService {
            directory: directory.clone(),
            audit: audit.clone(),
            masking: masking.clone(),
            seal: config.seal.clone(),
        }),
        handlers: Arc::new(HandlerService {
            directory: directory.clone(),
            audit: audit.clone(),
            catalog: config.catalog.clone(),
        }),
        inboxes: Arc::new(InboxService { directory: directory.clone(), audit: audit.clone() }),
        monitoring: Arc::new(MonitoringService {
            directory: directory.clone(),
            handlers: Arc::clone(&config.handlers),
            catalog: config.catalog.clone(),
            signals: config.signals.clone(),
            rates: config.rates,
            cluster: config.cluster.clone(),
            entities: Arc::clone(&entities),
            other_checks: config.other_checks,
            watchdog: config.watchdog,
        }),
        outbox: Arc::new(OutboxService { directory: directory.clone(), audit: audit.clone() }),
        outcomes: Arc::new(OutcomeService { directory: directory.clone(), actions: Arc::clone(&actions) }),
        records: Arc::new(RecordService {
            directory: directory.clone(),
            audit: audit.clone(),
            seal: config.seal.clone(),
        }),
        replays: Arc::new(ReplayService {
            directory: directory.clone(),
            audit: audit.clone(),
            masking: masking.clone(),
            seal: config.seal.clone(),
            handlers: Arc::clone(&config.handlers),
            catalog: config.catalog.clone(),
            events: Arc::clone(&events),
        }),
        scheduled: Arc::new(ScheduledMessageService {
            directory: directory.clone(),
            audit: audit.clone(),
            seal: config.seal.clone(),
            queues: Arc::clone(&queues),
        }),
        sessions: Arc::new(SessionService {
            directory: directory.clone(),
            audit: audit.clone(),
            seal: config.seal.clone(),
            cluster: config.cluster.clone(),
            actions: Arc::clone(&actions),
        }),
        session_details: Arc::new(SessionDetailService {
            directory: directory.clone(),
            error_masks: Arc::clone(&error_masks),
            events: Arc::clone(&events),
            queues: Arc::clone(&queues),
            state: Arc::clone(&state),
            workflows: Arc::clone(&workflows),
        }),
        storage: Arc::new(StorageService { directory: directory.clone(), audit: audit.clone(), backup: config.backup }),
        sources: Arc::new(directory),
        actions,
        entities,
        error_masks,
        events,
        queues,
        state,
        workflows,
    }
}
