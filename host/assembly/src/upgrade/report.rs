//! What an upgrade has found, and whether it may go ahead. The JSON of `sprag upgrade` has this form.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use serde::Serialize;
use sprag_config::Endpoint;
use sprag_core::ids::{EndpointName, EventType, HandlerName, SessionId};
use sprag_releases::{HandlerFinding, HandlerVerdict};

use crate::failure::Failure;

/// The error code of a refused upgrade.
pub const REFUSED: &str = "SPR0410";

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub status: Status,
    /// Only those that need the upgrade.
    pub stores: Vec<OutdatedStore>,
    /// Those that the configuration has yet to state.
    pub defaults: Vec<ChangedDefault>,
    pub handlers: Vec<HandlerFinding>,
    pub services: Vec<ServiceFinding>,
    /// The running workflows that need a conversion.
    pub workflows: Vec<WorkflowFinding>,
    /// The copy of the embedded database.
    pub backup: Option<PathBuf>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    #[default]
    UpToDate,
    Ready,
    Blocked,
    Upgraded,
}

#[derive(Debug, Serialize)]
pub struct OutdatedStore {
    /// `embedded`, or the NAME of `[store.NAME]`.
    pub name: String,
    /// The same NAME, or `None` for the embedded engine.
    #[serde(skip)]
    pub server: Option<String>,
    /// Schema versions.
    pub from: i64,
    pub to: i64,
    /// The store has `auto_create_table = false`, and the SQL of `sprag schema` has not been applied.
    pub needs_administrator: bool,
}

impl OutdatedStore {
    /// Whether only the conversion of its data is missing.
    pub fn is_migrated(&self) -> bool {
        self.from == self.to
    }
}

/// A default of this release that would change a stored endpoint or entity, or the times in a store.
#[derive(Debug, Serialize)]
pub struct ChangedDefault {
    pub section: Section,
    /// A subscription's is `TOPIC/SUBSCRIPTION`.
    pub name: String,
    /// What it would do.
    pub change: String,
    /// The line for its section that keeps the earlier behaviour. For a store, it is the setting for UTC in its `url`.
    pub line: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Section {
    Endpoint,
    Queue,
    Topic,
    Subscription,
    Store,
}

impl fmt::Display for ChangedDefault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { section, name, change, line } = self;
        let section = match section {
            Section::Endpoint => "[[endpoint]]",
            Section::Queue => "[[queue]]",
            Section::Topic => "[[topic]]",
            Section::Subscription => "subscription",
            // The change includes both choices.
            Section::Store => return write!(f, "[store.{name}] would {change}"),
        };
        write!(f, "{section} {name:?} would {change}; to keep it as it is, set {line}")
    }
}

#[derive(Debug, Serialize)]
pub struct ServiceFinding {
    pub name: HandlerName,
    /// The endpoint that the finding is about.
    pub endpoint: Option<EndpointName>,
    pub status: ServiceVerdict,
    pub detail: String,
    /// The `[[endpoint]]` sections that give the service its own endpoint.
    pub split: Option<String>,
}

impl ServiceFinding {
    pub(super) fn new(name: &HandlerName, endpoint: Option<&Endpoint>, status: ServiceVerdict, detail: String) -> Self {
        Self { name: name.clone(), endpoint: endpoint.map(|it| it.name.clone()), status, detail, split: None }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceVerdict {
    RemovedKeys,
    /// It has no endpoint, or its endpoints have different stores.
    WrongEndpoints,
    SharesEndpoint,
    HasMessages,
    /// Its markers will no longer match. This does not stop the upgrade.
    Moves,
    /// The types that it publishes can gain their namespace. This does not stop the upgrade.
    FullTypes,
}

#[derive(Debug, Serialize)]
pub struct WorkflowFinding {
    pub endpoint: EndpointName,
    pub session: SessionId,
    pub event_type: EventType,
    pub status: WorkflowVerdict,
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkflowVerdict {
    Continues,
    NeedsReview,
    DoesNotFit,
}

/// A reason not to apply the upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    Defaults,
    Handlers,
    ServiceSettings,
    ServiceMessages,
    /// `--hold` overrides this one.
    Workflows,
    Schema {
        store: String,
    },
}

impl Obstacle {
    pub fn remedy(&self) -> String {
        match self {
            Self::Defaults => "state each new default in the configuration: set the line that is shown, or give its \
                               key another value"
                .to_owned(),
            Self::Handlers => "rebuild the handlers that cannot load, into the handlers folder".to_owned(),
            Self::ServiceSettings => "change the configuration of the services as shown".to_owned(),
            Self::ServiceMessages => "let the old release finish the messages of each service that moves: stop their \
                                      senders, resubmit or skip the unresolved events, and cancel the timers and \
                                      scheduled messages that are not due soon"
                .to_owned(),
            Self::Workflows => "some workflows cannot continue: finish them on the old release, change the build, or \
                                add --hold to keep them for an operator"
                .to_owned(),
            Self::Schema { store } => format!(
                "[store.{store}] has auto_create_table = false: stop all hosts, take a backup, and apply the SQL that \
                 `sprag schema {store}` prints"
            ),
        }
    }
}

impl Report {
    pub fn obstacles(&self) -> Vec<Obstacle> {
        let mut obstacles = Vec::new();
        if !self.defaults.is_empty() {
            obstacles.push(Obstacle::Defaults);
        }
        if self.handlers_with(HandlerVerdict::NeedsRebuild).next().is_some() {
            obstacles.push(Obstacle::Handlers);
        }
        let has_service = |status| self.services.iter().any(|service| service.status == status);
        if [ServiceVerdict::RemovedKeys, ServiceVerdict::WrongEndpoints, ServiceVerdict::SharesEndpoint]
            .into_iter()
            .any(has_service)
        {
            obstacles.push(Obstacle::ServiceSettings);
        }
        if has_service(ServiceVerdict::HasMessages) {
            obstacles.push(Obstacle::ServiceMessages);
        }
        if self.count_held() > 0 {
            obstacles.push(Obstacle::Workflows);
        }
        let unprepared = self.stores.iter().filter(|store| store.needs_administrator);
        obstacles.extend(unprepared.map(|store| Obstacle::Schema { store: store.name.clone() }));
        obstacles
    }

    /// Whether the upgrade needs a person, even on a host whose stores are all embedded.
    pub fn needs_decision(&self) -> bool {
        // An interrupted upgrade began with that decision.
        let has_begun = self.stores.iter().all(OutdatedStore::is_migrated);
        let has_changes =
            self.handlers_with(HandlerVerdict::CurrentRules).next().is_some() || !self.services.is_empty();
        !self.obstacles().is_empty() || !has_begun && has_changes
    }

    /// The names of the outdated stores on database servers.
    pub fn servers(&self) -> impl Iterator<Item = &str> {
        self.stores.iter().filter_map(|store| store.server.as_deref())
    }

    pub fn handlers_with(&self, status: HandlerVerdict) -> impl Iterator<Item = &HandlerFinding> {
        self.handlers.iter().filter(move |handler| handler.status == status)
    }

    /// The number of workflows that cannot continue without an operator.
    pub fn count_held(&self) -> usize {
        self.workflows.iter().filter(|workflow| workflow.status != WorkflowVerdict::Continues).count()
    }

    /// Why a host does not upgrade its embedded engine's `file` by itself.
    pub(super) fn start_failure(&self, file: &Path) -> Failure {
        let line = |handler: &HandlerFinding| format!("\n  {}: {}", handler.name, handler.detail);
        let unloadable = String::from_iter(self.handlers_with(HandlerVerdict::NeedsRebuild).map(line));
        let mut help = "run `sprag upgrade` for the details, and `sprag upgrade --apply` once you have decided";
        let cause = if !self.defaults.is_empty() {
            help = "set these lines, or give their keys other values, and start again; `sprag upgrade` reports what \
                    else the upgrade needs";
            let lines = String::from_iter(self.defaults.iter().map(|default| format!("\n  {default}")));
            format!("defaults have changed that the configuration does not state:{lines}")
        } else if !unloadable.is_empty() {
            help = "rebuild these handlers and start again; `sprag upgrade` reports what the host will then do";
            format!("handlers cannot load:{unloadable}")
        } else if !self.services.is_empty() {
            let lines = self.services.iter().map(|service| format!("\n  {}: {}", service.name, service.detail));
            format!("services need a decision:{}", String::from_iter(lines))
        } else if self.count_held() > 0 {
            format!("{} of its running workflows cannot continue on these handlers", self.count_held())
        } else {
            format!(
                "handlers would behave differently:{}",
                String::from_iter(self.handlers_with(HandlerVerdict::CurrentRules).map(line))
            )
        };
        Failure::needs_upgrade(format!("{} was not upgraded to this release, because {cause}", file.display()))
            .help(help)
    }
}
