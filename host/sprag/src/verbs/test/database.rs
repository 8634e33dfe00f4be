//! `sprag test --database`: a project whose tables are on PostgreSQL.

use std::{path::Path, sync::Arc, time::Duration};

use sprag_assembly::{
    databases::Problem,
    engine::HostEngine,
    failure::{Exit, Failure},
    migrations,
};
use sprag_config::{self as config, Config, StoreKind};
use sprag_embedded::{Engine, Tier};
use sprag_macros::async_trait;
use sprag_migrations::{Dialect, Migration, Reach, Scope};
use sprag_postgres::{
    Options,
    scratch::{Layout, Scratch, ScratchError, ScratchTables},
};
use sprag_runtime::Registry;
use sprag_scenarios::{Project, ProjectError};
use sprag_worker::EndpointConfig;
use tokio::{
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
    sync::Mutex,
};

use super::sandbox::Sandbox;

/// Creating and dropping a database wait for checkpoints, which are slow on a busy server.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(300);

/// The server of `--database`. Its own runtime keeps the reservation and handles signals, while scenarios run on
/// others.
pub(super) struct DatabaseServer {
    runtime: Runtime,
    scratch: Arc<Mutex<Scratch>>,
    always_use_database: bool,
}

impl DatabaseServer {
    /// `url` may be `env:NAME` or `file:PATH`.
    pub(super) fn connect(url: &str, always_use_database: bool) -> Result<Self, Failure> {
        let url = config::read_reference(url, Path::new("")).unwrap_or_else(|| Ok(url.to_owned()));
        let url = url.map_err(|cause| Failure::usage(format!("--database: {cause}")))?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start threads: {error}")))?;
        let options = Options { statement_timeout: STATEMENT_TIMEOUT, ..Options::new(url) };
        let scratch = Arc::new(Mutex::new(runtime.block_on(Scratch::reserve(options)).map_err(failure)?));
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
            let signals = runtime.block_on(async { signal(kind) });
            let mut signals = signals.map_err(|error| Failure::failed(format!("cannot handle signals: {error}")))?;
            let scratch = Arc::clone(&scratch);
            runtime.spawn(async move {
                signals.recv().await;
                // The lock is held until the exit, so that no scenario creates the schema again.
                let mut scratch = scratch.lock().await;
                if let Err(failure) = remove(&mut scratch).await {
                    failure.report();
                }
                std::process::exit(128 + kind.as_raw_value());
            });
        }
        Ok(Self { runtime, scratch, always_use_database })
    }

    /// Drops the temporary schema. While a signal is being handled, this never returns.
    pub(super) fn clean_up(&self) -> Result<(), Failure> {
        self.runtime.block_on(async { remove(&mut *self.scratch.lock().await).await })
    }

    /// `production` is the configuration as it is written, if there is a file.
    pub(super) fn host<'a>(
        &'a self,
        sandbox: &'a Sandbox,
        production: Option<&Config>,
    ) -> Result<OnPostgres<'a>, Failure> {
        let targets = migrations::targets_in(&sandbox.config, Dialect::Postgres)?;
        let migrations: Vec<Migration> = targets.into_iter().flat_map(|target| target.migrations).collect();
        let store = production.and_then(|config| {
            let endpoints = config.endpoints.iter().filter(|endpoint| endpoint.has_sql());
            let mut stores = endpoints.filter_map(|endpoint| config.stores.get(endpoint.store.name()));
            stores.find(|store| store.kind == StoreKind::Postgres)
        });
        let scratch = self.scratch.blocking_lock();
        let mut layout = Layout {
            database_reason: self.always_use_database.then(|| "--temporary-database is set".to_owned()),
            schema: store.and_then(|store| store.schema.clone()),
            role: store.and_then(|store| store.sql_role.clone()),
        };
        if let Some(role) = layout.role.take_if(|role| !scratch.can_use_role(role)) {
            sprag_assembly::terminal::warn(&format!(
                "the role {role:?} (sql_role) does not exist or is not granted to the user of --database; handlers' \
                 SQL runs as that user, so privileges and row security are not tested"
            ));
        }
        let schemas = scratch.foreign_schemas(&layout);
        layout.database_reason = layout.database_reason.or_else(|| {
            migrations.iter().find_map(|migration| {
                // An invalid file is reported when it is applied.
                let reach =
                    Reach::of(&migration.script().ok()?.sql, &schemas).filter(|it| it.scope == Scope::Database)?;
                Some(format!("{}:{} has `{}`", migration.file.display(), reach.line, reach.words))
            })
        });
        Ok(OnPostgres { server: self, sandbox, layout, migrations })
    }
}

async fn remove(scratch: &mut Scratch) -> Result<(), Failure> {
    scratch.remove().await.map_err(|error| {
        Failure::failed(format!("--database: cannot remove {}: {error}", scratch.name()))
            .help("the next `sprag test --database` removes it")
    })
}

fn failure(error: ScratchError) -> Failure {
    let text = format!("--database: {error}");
    let ScratchError::Open(error) = error else { return Failure::failed(text) };
    match error.into() {
        Problem::Away(_) => Failure::new(Exit::TryAgain, text),
        Problem::Options(_) => Failure::usage(text),
        Problem::Schema(_) | Problem::Outdated(_) | Problem::Other(_) => Failure::failed(text),
    }
}

pub(super) struct OnPostgres<'a> {
    server: &'a DatabaseServer,
    sandbox: &'a Sandbox,
    layout: Layout,
    migrations: Vec<Migration>,
}

#[async_trait]
impl Project for OnPostgres<'_> {
    fn registry(&self) -> &Arc<Registry> {
        self.sandbox.registry()
    }

    fn tier(&self) -> Option<Tier> {
        self.sandbox.tier()
    }

    fn schedules(&self) -> &[sprag_schedules::Schedule] {
        self.sandbox.schedules()
    }

    async fn prepare(&self, engine: &Engine) -> Result<(), ProjectError> {
        HostEngine::Embedded(engine.clone()).declare(&self.sandbox.config).await.map_err(|failure| failure.text.into())
    }

    async fn endpoints(&self, engine: &Engine) -> Result<Vec<EndpointConfig>, ProjectError> {
        self.sandbox.endpoints(engine).await
    }

    async fn postgres(&self) -> Result<Option<ScratchTables>, ProjectError> {
        let scratch = Arc::clone(&self.server.scratch);
        let layout = self.layout.clone();
        let created = self.server.runtime.spawn(async move { scratch.lock().await.recreate(layout).await });
        let empty = created.await??;
        Ok(Some(empty.migrate(&self.migrations).await?))
    }
}
