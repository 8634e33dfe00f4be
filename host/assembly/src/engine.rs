//! The engine that holds a host's queues: the embedded one, or the PostgreSQL store that `[host] engine` names.

use std::{
    collections::BTreeSet,
    fs::{File, TryLockError},
    io::{self, Write as _},
    path::Path,
    sync::Arc,
};

use sprag_api::shared::SharedState;
use sprag_config::{Config, Endpoint};
use sprag_core::ids::EntityName;
use sprag_embedded::{DeclareError, Engine, EntitySpec, EntityStatus, OpenError, Options};
use sprag_engine::Ingress;
use sprag_postgres::PostgresEngine;
use sprag_store::{Store, membership::Membership};
use sprag_transport::ReceivingTransport;

use crate::{
    data_directory::LOCK,
    databases, entities,
    failure::{Exit, Failure},
    git_ignore,
};

#[derive(Clone)]
pub enum HostEngine {
    Embedded(Engine),
    /// With the lock on the data directory, whose flight recorder has room for one process.
    Postgres(PostgresEngine, Arc<File>),
}

impl HostEngine {
    pub async fn open(config: &Config) -> Result<Self, Failure> {
        let Some(name) = &config.host.engine else { return open_embedded(config).await.map(Self::Embedded) };
        let lock = lock_directory(&config.host.data)?;
        reject_embedded_data(config)?;
        Ok(Self::Postgres(databases::open_engine(config, name).await?, Arc::new(lock)))
    }

    /// Gives this start of the host its id. On PostgreSQL, other hosts can tell from now on whether it is alive.
    pub(crate) async fn join(&self) -> Membership {
        match self {
            Self::Embedded(_) => Membership::generate(),
            Self::Postgres(engine, _) => engine.join().await,
        }
    }

    pub async fn declare(&self, config: &Config) -> Result<(), Failure> {
        self.declare_configured(config).await.map_err(|error| match (error, self) {
            (DeclareError::Store(error), Self::Embedded(_)) => Failure::failed(error.to_string()).code("SPR0406"),
            (DeclareError::Store(error), Self::Postgres(..)) => crate::shared::unavailable(error),
            (error, _) => {
                let file = config.file.as_ref().map(|file| format!("{}: ", file.display())).unwrap_or_default();
                Failure::new(Exit::Configuration, format!("{file}{error}")).code("SPR0104")
            }
        })
    }

    async fn declare_configured(&self, config: &Config) -> Result<(), DeclareError> {
        let (mut specs, kept) = (entities::specs(config), entities::KeptSettings::of(config));
        if let Self::Postgres(engine, _) = self {
            return engine.declare_inheriting(specs, &|spec, stored| kept.copy(spec, stored)).await;
        }
        for spec in &mut specs {
            if let Some(stored) = self.find_entity(&spec.name).await? {
                kept.copy(spec, &stored);
            }
        }
        self.declare_specs(specs).await
    }

    async fn declare_specs(&self, specs: Vec<EntitySpec>) -> Result<(), DeclareError> {
        match self {
            Self::Embedded(engine) => engine.declare(specs).await,
            Self::Postgres(engine, _) => engine.declare(specs).await,
        }
    }

    async fn find_entity(&self, name: &EntityName) -> Result<Option<EntitySpec>, DeclareError> {
        match self {
            Self::Embedded(engine) => match engine.entity(name) {
                Err(DeclareError::NoSuchEntity(_)) => Ok(None),
                view => Ok(Some(view?.spec)),
            },
            Self::Postgres(engine, _) => engine.find_entity(name).await,
        }
    }

    /// Applies to every send that commits afterwards, on any host. Does nothing if the queue is missing.
    pub(crate) async fn set_status(&self, queue: &EntityName, status: EntityStatus) -> Result<(), DeclareError> {
        match self.find_entity(queue).await? {
            Some(spec) if spec.status != status => self.declare_specs(vec![EntitySpec { status, ..spec }]).await,
            _ => Ok(()),
        }
    }

    pub async fn close(&self) {
        match self {
            Self::Embedded(engine) => engine.close().await,
            Self::Postgres(_, lock) => {
                if let Err(error) = lock.unlock() {
                    tracing::warn!(%error, "cannot unlock the data directory");
                }
            }
        }
    }

    pub(crate) fn embedded(&self) -> Option<&Engine> {
        match self {
            Self::Embedded(engine) => Some(engine),
            Self::Postgres(..) => None,
        }
    }

    pub(crate) fn shared_state(&self) -> Option<SharedState> {
        self.embedded().is_none().then(|| SharedState::new(self.store()))
    }

    pub(crate) fn store(&self) -> Arc<dyn Store> {
        match self {
            Self::Embedded(engine) => Arc::new(engine.clone()),
            Self::Postgres(engine, _) => Arc::new(engine.store()),
        }
    }

    pub(crate) fn transport(&self) -> Arc<dyn ReceivingTransport> {
        match self {
            Self::Embedded(engine) => Arc::new(engine.clone()),
            Self::Postgres(engine, _) => Arc::new(engine.clone()),
        }
    }

    pub(crate) fn ingress(&self) -> Arc<dyn Ingress> {
        match self {
            Self::Embedded(engine) => Arc::new(engine.clone()),
            Self::Postgres(engine, _) => Arc::new(engine.clone()),
        }
    }

    pub(crate) fn set_external(&self, destinations: BTreeSet<EntityName>) {
        match self {
            Self::Embedded(engine) => engine.set_external(destinations),
            Self::Postgres(engine, _) => engine.set_external(destinations),
        }
    }

    pub(crate) fn endpoint(&self, endpoint: &Endpoint) -> Arc<dyn sprag_engine::Engine> {
        let name = endpoint.name.clone();
        let source = endpoint.source.clone();
        match self {
            Self::Embedded(engine) => engine.endpoint(name, source),
            Self::Postgres(engine, _) => engine.endpoint(name, source),
        }
    }
}

pub async fn open_embedded(config: &Config) -> Result<Engine, Failure> {
    // The engine reports a directory that cannot be created.
    let _ = git_ignore::prepare_data(&config.host.data);
    let options = Options { max_size: Some(config.host.max_size), ..embedded_options(config) };
    blocking(move || Engine::open(options)).await?.map_err(not_opened)
}

pub(crate) fn embedded_options(config: &Config) -> Options {
    Options { emulate: config.embedded.emulate, ..Options::new(&config.host.data) }
}

/// Runs work that reads or writes whole files.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Failure::failed(format!("a thread has failed: {error}")))
}

pub(crate) fn not_opened(error: OpenError) -> Failure {
    let (exit, code) = match &error {
        OpenError::Older { .. } => return Failure::needs_upgrade(error.to_string()),
        OpenError::Moved { .. } => {
            return Failure::new(Exit::Configuration, error.to_string()).code("SPR0407").help(
                "set `engine` under [host] to that store. If no host has run on it, you can go back to this file: \
                 start once with --undo-move",
            );
        }
        OpenError::Held { .. } => (Exit::DataHeld, "SPR0401"),
        OpenError::Folder { .. } => (Exit::Failed, "SPR0403"),
        OpenError::File { .. } | OpenError::Newer { .. } => (Exit::Failed, "SPR0406"),
    };
    Failure::new(exit, error.to_string()).code(code).help(format!("sprag explain {code}"))
}

/// For `sprag check`. A file that cannot be read is left to the check of the stored data.
pub fn reject_moved_data(config: &Config) -> Result<(), Failure> {
    match config.host.engine.is_none().then(|| Engine::check_not_moved(&config.host.data)) {
        Some(Err(error @ OpenError::Moved { .. })) => Err(not_opened(error)),
        _ => Ok(()),
    }
}

/// Removes the mark that `sprag move` has left in the embedded engine.
pub fn undo_move(config: &Config) -> Result<(), Failure> {
    if config.host.engine.is_some() {
        return Err(Failure::usage("--undo-move starts the embedded engine, but [host] engine is set"));
    }
    Engine::undo_move(&config.host.data).map_err(not_opened)
}

/// Even with empty queues the file can hold state, inbox records and handlers' tables, so the operator must decide.
pub fn reject_embedded_data(config: &Config) -> Result<(), Failure> {
    let file = config.host.data.join("engine.db");
    if config.host.engine.is_none() || !file.exists() {
        return Ok(());
    }
    let text = format!(
        "{} belongs to the embedded engine; with [host] engine, its messages and state would be left behind",
        file.display()
    );
    Err(Failure::new(Exit::Configuration, text).code("SPR0407").help(
        "copy it to PostgreSQL with `sprag move`, then put engine.db* in another directory; see \
         `sprag explain SPR0407`",
    ))
}

/// Uses the embedded engine's lock file, so that hosts of either kind exclude each other.
pub(crate) fn lock_directory(data: &Path) -> Result<File, Failure> {
    let failed = |error: io::Error| {
        Failure::failed(format!("cannot use the data directory {}: {error}", data.display())).code("SPR0403")
    };
    git_ignore::prepare_data(data).map_err(failed)?;
    let mut file = File::options().read(true).append(true).create(true).open(data.join(LOCK)).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => file.set_len(0).and_then(|()| writeln!(file, "process {}", std::process::id())).map_err(failed)?,
        Err(TryLockError::Error(error)) => return Err(failed(error)),
        Err(TryLockError::WouldBlock) => {
            let holder = io::read_to_string(&file).map_err(failed)?;
            let holder = holder.lines().next().unwrap_or("another process");
            return Err(Failure::new(
                Exit::DataHeld,
                format!("the data directory {} is in use by {holder}", data.display()),
            )
            .code("SPR0401")
            .help("hosts share the database, but each needs its own directory and [host] data"));
        }
    }
    Ok(file)
}
