//! Moves a stopped embedded engine into the configured PostgreSQL engine.

use std::{collections::BTreeSet, fs, io, path::Path, time::Duration};

use serde_json::{Value, json};
use sprag_config::Config;
use sprag_embedded::{OpenError, StoppedEngine, transfer::Source as _};
use sprag_migrations::{self as migrations, Dialect};
use sprag_postgres::{Accepted, Import, ImportPlan, ImportProgress, ImportReport};
use sprag_runtime::watch::Roster;

use crate::{
    databases, entities,
    failure::{Exit, Failure},
    migrations as project_migrations, shared,
};

const LOCK_WAIT: Duration = Duration::from_secs(60);

pub struct Request<'a> {
    /// The embedded engine's data directory.
    pub from: &'a Path,
    pub skipped_tables: &'a [String],
    pub skipped_endpoints: &'a [String],
    pub accepted: &'a [String],
    pub accepts_all: bool,
    /// Whether to copy a file that another database already has.
    pub again: bool,
}

pub enum Moved {
    Now(ImportReport),
    Before(ImportReport),
}

fn refused(error: impl std::fmt::Display) -> Failure {
    Failure::failed(error.to_string()).help("nothing was moved; fix the cause and run `sprag move` again")
}

pub fn run(
    config: &Config,
    store: &str,
    request: &Request<'_>,
    progress: &mut dyn ImportProgress,
) -> Result<Moved, Failure> {
    let source = StoppedEngine::open(request.from, request.skipped_endpoints).map_err(|error| match error {
        OpenError::Held { .. } => Failure::new(Exit::DataHeld, error.to_string()).code("SPR0401").help("stop it first"),
        OpenError::Older { .. } => Failure::needs_upgrade(error.to_string())
            .help("first run `sprag upgrade --apply` with the embedded engine's configuration"),
        OpenError::Folder { .. } => Failure::failed(error.to_string()).code("SPR0403"),
        OpenError::File { .. } | OpenError::Newer { .. } | OpenError::Moved { .. } => {
            Failure::failed(error.to_string()).code("SPR0406")
        }
    })?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start threads: {error}")))?;
    runtime.block_on(databases::check_time_zone(config, store))?;
    let options = databases::postgres_options(config, store, &config.stores[store]);
    let not_opened = |error: sprag_postgres::OpenError| databases::not_opened(store, &error.into());
    for warning in runtime.block_on(sprag_postgres::PostgresStore::access_warnings(&options)).map_err(not_opened)? {
        progress.warn(&warning);
    }
    let import = Import::open(runtime.handle(), options).map_err(not_opened)?;
    if let Some(report) = import.check(&source).map_err(refused)? {
        return mark(source, store).map(|()| Moved::Before(report));
    }
    if let Some(earlier) = source.moved_to().filter(|_| !request.again) {
        let text = format!("the embedded engine has already been moved to another database, as [store.{earlier}]");
        let help = "both would run the same messages; if that database is no longer used, add --again";
        return Err(Failure::failed(text).code("SPR0407").help(help));
    }
    check_history(config, &source)?;
    let plan = ImportPlan {
        shared: shared_values(config, request.from, progress)?,
        skipped_tables: request.skipped_tables.to_vec(),
        accepted: if request.accepts_all { Accepted::All } else { Accepted::Named(request.accepted.to_vec()) },
        operator: crate::http::operator(),
    };
    for target in project_migrations::targets(config)?.iter().filter(|target| target.store.name() == store) {
        let migrations = runtime.block_on(target.plan(config, None))?;
        runtime.block_on(target.apply(config, &migrations, None, LOCK_WAIT))?;
    }
    let warnings = warnings(config, &source)?;
    let report = import.run(&source, &plan, progress).map_err(refused)?;
    warnings.iter().for_each(|warning| progress.warn(warning));
    mark(source, store).map(|()| Moved::Now(report))
}

fn mark(source: StoppedEngine, store: &str) -> Result<(), Failure> {
    source.mark_as_moved(store).map_err(|error| {
        Failure::failed(format!("the data is in [store.{store}], but the old engine can still be started: {error}"))
            .code("SPR0406")
            .help("make the file and its directory writable, and run `sprag move` again to mark it as moved")
    })
}

/// The source must have applied exactly the project's migrations, or its rows would not fit the target's tables.
fn check_history(config: &Config, source: &StoppedEngine) -> Result<(), Failure> {
    let history = source.migration_history().map_err(refused)?;
    if history.is_empty() {
        return Ok(());
    }
    let Some(shared) = &config.host.migrations else {
        return Err(refused("the embedded engine has applied migrations, but [host] names no `migrations` directory"));
    };
    // The migrations in a store's own directory have its name as a prefix.
    let directories: BTreeSet<_> = history.keys().map(|name| name.split_once('/').map(|(store, _)| store)).collect();
    let mut stores = project_migrations::store_names(config);
    stores.extend(directories.iter().flatten());
    let mut files = Vec::new();
    for directory in directories {
        let path = shared.join(directory.unwrap_or_default());
        let loaded = migrations::load(&path, Dialect::Sqlite, &stores).map_err(project_migrations::failure)?;
        for mut migration in loaded.migrations {
            if let Some(store) = directory {
                migration.name = format!("{store}/{}", migration.name);
            }
            files.push(migration);
        }
    }
    let pending = migrations::pending(&files, &history).map_err(project_migrations::failure)?;
    let Some(first) = pending.first() else { return Ok(()) };
    let text = format!("the embedded engine has not applied {}", files[*first].file.display());
    Err(Failure::failed(text)
        .code("SPR0711")
        .help("run `sprag migrate` with the embedded engine's configuration first"))
}

/// The files beside the engine. In the database they reach every host, whichever starts first.
fn shared_values(
    config: &Config,
    directory: &Path,
    progress: &mut dyn ImportProgress,
) -> Result<Vec<(&'static str, Value)>, Failure> {
    let unreadable = |name: &str, error: &dyn std::fmt::Display| {
        Failure::failed(format!("cannot read {}: {error}", directory.join(name).display())).code("SPR0403")
    };
    let tokens = sprag_server::tokens::shared_tokens(&directory.join("tokens.json"));
    let mut values = Vec::from_iter(tokens.map_err(|error| unreadable("tokens.json", &error))?);
    let roster = Roster::open(&directory.join("handlers.json")).map_err(|error| unreadable("handlers.json", &error))?;
    values.push((sprag_releases::ROSTER_KEY, json!(roster.entries)));

    let key = match fs::read(directory.join("control.key")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(unreadable("control.key", &error)),
        Ok(key) if key.is_empty() => return Err(unreadable("control.key", &"it is empty; restore it")),
        Ok(key) => Some(key),
    };
    let consequence = "or queued retries and control messages fail signature verification";
    match (key, &config.host.control_key) {
        (Some(key), None) => values.push((shared::SIGNING_KEY, json!(key))),
        (Some(key), Some(configured)) if key != configured.as_bytes() => progress.warn(&format!(
            "`control_key` in [host] differs from control.key; it must be the key of the embedded host, {consequence}"
        )),
        (None, None) => progress.warn(&format!(
            "there is no control.key; if the embedded host had a `control_key` in [host], keep it, {consequence}"
        )),
        (_, Some(_)) => {}
    }
    Ok(values)
}

/// What behaves differently after the move.
fn warnings(config: &Config, source: &StoppedEngine) -> Result<Vec<String>, Failure> {
    let declared = entities::specs(config);
    let administered = source.administered_entities();
    let mut warnings = Vec::new();
    for name in source.entities().into_iter().map(|spec| spec.name) {
        if !declared.iter().any(|spec| spec.name.as_str().to_lowercase() == name.as_str().to_lowercase()) {
            warnings.push(format!(
                "{name:?} was moved with its messages, but is not in the configuration; declare it there, or delete \
                 it with `sprag entities delete`"
            ));
        } else if administered.contains(&name) {
            warnings.push(format!(
                "{name:?} has settings or rules from the administration API, which the first host will replace with \
                 the configuration's; add them there"
            ));
        }
    }
    let deferred = source.count_deferred().map_err(refused)?;
    if deferred > 0 {
        warnings.push(format!(
            "Service Bus clients had deferred {deferred} of the messages; these are now dead letters with the reason \
             \"Deferred\""
        ));
    }
    Ok(warnings)
}
