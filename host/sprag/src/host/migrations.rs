//! Applies a project's SQL migrations to the stores in which its handlers run SQL.

use std::time::Duration;

use sprag_broker::Engine;
use sprag_databases::{postgres::PostgresStore, sqlserver::SqlServerStore};
use sprag_store::migrations::{self, Migration, MigrationError};

use super::databases::{not_opened, postgres_options, sqlserver_options};
use crate::{
    config::{Config, StoreKind, StoreRef},
    failure::{Exit, Failure},
    output::{self, GOOD, WAITING},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A store and its migrations.
#[derive(Clone, PartialEq)]
pub(crate) struct Target {
    pub store: StoreRef,
    pub migrations: Vec<Migration>,
}

/// Reads the files of every store that has an endpoint with SQL. A subdirectory named after a store replaces the
/// shared files.
pub(crate) fn targets(config: &Config) -> Result<Vec<Target>, Failure> {
    let mut targets: Vec<Target> = Vec::new();
    let Some(shared) = &config.host.migrations else { return Ok(targets) };
    for store in config.endpoints.iter().filter(|endpoint| endpoint.has_sql()).map(|endpoint| &endpoint.store) {
        let dialect = match config.stores.get(store.name()).map(|database| database.kind) {
            None => "sqlite",
            Some(StoreKind::SqlServer) => "sqlserver",
            Some(_) => "postgres",
        };
        let own = Some(shared.join(store.name())).filter(|own| own.is_dir());
        let mut found = migrations::load(own.as_ref().unwrap_or(shared), dialect).map_err(failure)?;
        if own.is_some() {
            // Several names can refer to the embedded engine, which has one history.
            found.iter_mut().for_each(|migration| migration.name = format!("{}/{}", store.name(), migration.name));
        }
        match targets.iter_mut().find(|target| target.store == *store) {
            Some(target) => {
                found.retain(|migration| !target.migrations.contains(migration));
                target.migrations.extend(found);
            }
            None => targets.push(Target { store: store.clone(), migrations: found }),
        }
    }
    Ok(targets)
}

fn failure(error: MigrationError) -> Failure {
    let exit = if matches!(error, MigrationError::Unavailable(_)) { Exit::TryAgain } else { Exit::Failed };
    Failure::new(exit, error.to_string()).code("SPR0711").help("sprag explain SPR0711")
}

impl Target {
    /// Applies and prints the pending migrations, and returns their number. The embedded store needs `engine`.
    pub(crate) async fn apply(
        &self,
        config: &Config,
        engine: Option<&Engine>,
        dry_run: bool,
    ) -> Result<usize, Failure> {
        let mut count = 0;
        let print = |status: String, migration: &Migration| {
            let file = output::safe(&migration.file.display().to_string());
            anstream::println!("{status}       {file} on {}", self.store.name());
        };
        loop {
            let pending = self.next(config, engine, dry_run).await?;
            let Some(&index) = pending.first() else { return Ok(count) };
            if dry_run {
                pending
                    .iter()
                    .for_each(|index| print(format!("{WAITING}pending{WAITING:#}"), &self.migrations[*index]));
                return Ok(pending.len());
            }
            print(format!("{GOOD}applied{GOOD:#}"), &self.migrations[index]);
            count += 1;
        }
    }

    /// Applies everything to a temporary engine.
    pub(crate) async fn apply_quietly(&self, engine: &Engine) -> Result<(), Failure> {
        while engine.migrate_next(&self.migrations, false).await.map_err(failure)?.len() > 1 {}
        Ok(())
    }

    async fn next(&self, config: &Config, engine: Option<&Engine>, dry_run: bool) -> Result<Vec<usize>, Failure> {
        let (name, migrations) = (self.store.name(), &self.migrations);
        let result = match config.stores.get(name) {
            None => engine.expect("the caller opens the embedded engine").migrate_next(migrations, dry_run).await,
            Some(database) if database.kind == StoreKind::SqlServer => {
                SqlServerStore::migrate_next(&sqlserver_options(config, name, database), migrations, dry_run)
                    .await
                    .map_err(|error| not_opened(name, &error.into()))?
            }
            Some(database) => {
                PostgresStore::migrate_next(&postgres_options(config, name, database), migrations, dry_run)
                    .await
                    .map_err(|error| not_opened(name, &error.into()))?
            }
        };
        result.map_err(failure)
    }
}

async fn apply_all(
    targets: Vec<Target>,
    config: &Config,
    engine: Option<&Engine>,
    on_save: bool,
) -> Result<(), Failure> {
    for target in targets {
        // An autosaved file may be incomplete, and a migration on a server cannot be undone.
        let dry_run = on_save && config.stores.contains_key(target.store.name());
        if target.apply(config, engine, dry_run).await? > 0 && dry_run {
            anstream::println!("run `sprag migrate` or restart `sprag dev` to apply pending migrations");
        }
    }
    Ok(())
}

/// For `dev`: migrates every store now, and the embedded one whenever a file is saved until the async runtime stops.
pub(super) async fn apply_and_watch(config: &Config, engine: Option<&Engine>) -> Result<(), Failure> {
    let initial = targets(config)?;
    if initial.is_empty() {
        return Ok(());
    }
    apply_all(initial.clone(), config, engine, false).await?;
    let (config, engine) = (config.clone(), engine.cloned());
    tokio::spawn(async move {
        let (mut previous, mut handled) = (Ok(initial.clone()), Ok(initial));
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let read = targets(&config);
            let current = read.clone().map_err(|failure| failure.text);
            // An editor may be halfway through writing, so a version counts once two polls have seen it.
            if current == previous && current != handled {
                handled = current.clone();
                if let Err(failure) = async { apply_all(read?, &config, engine.as_ref(), true).await }.await {
                    failure.report();
                }
            }
            previous = current;
        }
    });
    Ok(())
}
