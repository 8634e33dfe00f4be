//! Applies a project's SQL migrations to the stores in which its handlers run SQL.

use std::{path::PathBuf, time::Duration};

use sprag_config::{Config, StoreKind, StoreRef};
use sprag_embedded::Engine;
use sprag_migrations::{self as migrations, Baseline, Dialect, History, Migration, MigrationError};
use sprag_postgres::PostgresStore;
use sprag_sqlserver::SqlServerStore;

use crate::{
    databases::{check_row_security, check_time_zone, not_opened, postgres_options, sqlserver_options},
    failure::{Exit, Failure},
    terminal::{self, GOOD, WAITING},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After a migration has given way, the handlers that queued behind it get this long before its next attempt.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// How long `dev` retries a file that cannot get its locks.
const DEV_LOCK_WAIT: Duration = Duration::from_secs(60);

/// A store and its migrations.
#[derive(Clone, PartialEq)]
pub struct Target {
    pub store: StoreRef,
    pub migrations: Vec<Migration>,
    /// Subdirectories with SQL files that belong to no store.
    pub(super) skipped: Vec<PathBuf>,
}

/// What a migration of one store would do.
pub struct MigrationPlan {
    /// The files that are recorded as applied, without running.
    baseline: History,
    pending: Vec<usize>,
}

/// Reads the files of every store that has an endpoint with SQL. A subdirectory named after a store replaces the
/// shared files.
pub fn targets(config: &Config) -> Result<Vec<Target>, Failure> {
    targets_in(config, Dialect::Sqlite)
}

/// Like [`targets`], with another dialect in place of the embedded engine's.
pub fn targets_in(config: &Config, embedded: Dialect) -> Result<Vec<Target>, Failure> {
    let mut targets: Vec<Target> = Vec::new();
    let Some(shared) = &config.host.migrations else { return Ok(targets) };
    let stores = store_names(config);
    for store in config.endpoints.iter().filter(|endpoint| endpoint.has_sql()).map(|endpoint| &endpoint.store) {
        let dialect = server_dialect(config, store).unwrap_or(embedded);
        let own = Some(shared.join(store.name())).filter(|own| own.is_dir());
        let directory = migrations::load(own.as_ref().unwrap_or(shared), dialect, &stores).map_err(failure)?;
        let mut found = directory.migrations;
        let skipped = directory.skipped;
        if own.is_some() {
            // Several names can refer to the embedded engine, which has one history.
            for migration in &mut found {
                migration.name = format!("{}/{}", store.name(), migration.name);
            }
        }
        match targets.iter_mut().find(|target| target.store == *store) {
            Some(target) => {
                found.retain(|migration| !target.migrations.contains(migration));
                target.migrations.extend(found);
            }
            None => targets.push(Target { store: store.clone(), migrations: found, skipped }),
        }
    }
    Ok(targets)
}

pub(crate) fn store_names(config: &Config) -> Vec<&str> {
    let used = config.endpoints.iter().map(|endpoint| endpoint.store.name());
    config.stores.keys().map(String::as_str).chain(used).collect()
}

/// `None` for the embedded engine.
pub(super) fn server_dialect(config: &Config, store: &StoreRef) -> Option<Dialect> {
    let kind = config.stores.get(store.name())?.kind;
    Some(if kind == StoreKind::SqlServer { Dialect::SqlServer } else { Dialect::Postgres })
}

pub(crate) fn failure(error: MigrationError) -> Failure {
    let (exit, advice) = match error {
        MigrationError::Unavailable(_) => (Exit::TryAgain, ""),
        MigrationError::Blocked { .. } => {
            (Exit::TryAgain, "; end that transaction, or retry with a longer --lock-wait")
        }
        _ => (Exit::Failed, ""),
    };
    Failure::new(exit, format!("{error}{advice}")).code("SPR0711").help("sprag explain SPR0711")
}

fn print_wait(text: &str) {
    anstream::eprintln!("{WAITING}waiting{WAITING:#}       {}", terminal::safe(text));
}

impl Target {
    /// Decides which files count as applied by another tool. Changes nothing, and fails if the user has to decide.
    pub async fn plan(&self, config: &Config, baseline: Option<&Baseline>) -> Result<MigrationPlan, Failure> {
        check_time_zone(config, self.store.name()).await?;
        let tables = self.foreign_tables(config).await?.map_err(failure)?;
        let history = self.history(config).await?.map_err(failure)?;
        let rows = migrations::baseline_rows(&self.migrations, &history, &tables, baseline).map_err(|error| {
            let refusal = failure(error);
            Failure { text: format!("store {}: {}", self.store.name(), refusal.text), ..refusal }
        })?;
        let history = History::from_iter(history.into_iter().chain(rows.clone()));
        Ok(MigrationPlan { pending: migrations::pending(&self.migrations, &history).map_err(failure)?, baseline: rows })
    }

    /// Applies and prints the pending migrations, and returns their number. The embedded store needs `engine`. A file
    /// that cannot get its locks is retried for `lock_wait`.
    pub async fn apply(
        &self,
        config: &Config,
        plan: &MigrationPlan,
        engine: Option<&Engine>,
        lock_wait: Duration,
    ) -> Result<usize, Failure> {
        if !plan.baseline.is_empty() {
            self.record_baseline(config, engine, &plan.baseline).await?.map_err(failure)?;
            self.print_baseline(plan);
        }
        let mut count = 0;
        let mut first_attempt = sprag_clock::real::instant();
        loop {
            match self.apply_next(config, engine).await? {
                Ok(pending) => {
                    let Some(&index) = pending.first() else {
                        // Hosts that are running would not notice a new policy.
                        return check_row_security(config, self.store.name()).await.map(|()| count);
                    };
                    self.print(&format!("{GOOD}applied{GOOD:#}"), &self.migrations[index]);
                    count += 1;
                    first_attempt = sprag_clock::real::instant();
                }
                Err(error @ MigrationError::Blocked { .. }) if first_attempt.elapsed() < lock_wait => {
                    print_wait(&format!("{error}; retrying in {} s", RETRY_DELAY.as_secs()));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(failure(error)),
            }
        }
    }

    /// Prints the pending migrations and returns their number.
    pub fn print_pending(&self, plan: &MigrationPlan) -> usize {
        self.print_baseline(plan);
        for index in &plan.pending {
            self.print(&format!("{WAITING}pending{WAITING:#}"), &self.migrations[*index]);
        }
        plan.pending.len()
    }

    fn print_baseline(&self, plan: &MigrationPlan) {
        for migration in self.migrations.iter().filter(|it| plan.baseline.contains_key(&it.name)) {
            self.print("skipped", migration);
        }
    }

    fn print(&self, status: &str, migration: &Migration) {
        let file = terminal::safe(&migration.file.display().to_string());
        anstream::println!("{status}       {file} on {}", self.store.name());
    }

    /// Describes the subdirectories that were not read.
    pub fn skipped(&self) -> impl Iterator<Item = String> {
        let describe = |directory: &PathBuf| {
            format!(
                "the SQL files in {} are not applied: the directory is neither a migration nor named after a store",
                directory.display()
            )
        };
        self.skipped.iter().map(describe)
    }

    /// Applies everything to a temporary engine.
    pub async fn apply_quietly(&self, engine: &Engine) -> Result<(), Failure> {
        while engine.migrate_next(&self.migrations).await.map_err(failure)?.len() > 1 {}
        Ok(())
    }

    /// The outer error means that the store could not be opened.
    pub(super) async fn pending(&self, config: &Config) -> Result<Result<Vec<usize>, MigrationError>, Failure> {
        Ok(self.history(config).await?.and_then(|history| migrations::pending(&self.migrations, &history)))
    }

    /// The outer error means that the store could not be opened.
    pub(super) async fn history(&self, config: &Config) -> Result<Result<History, MigrationError>, Failure> {
        let name = self.store.name();
        let migrations = &self.migrations;
        match config.stores.get(name) {
            None => Ok(Engine::migration_history(&config.host.data)),
            Some(database) if database.kind == StoreKind::SqlServer => {
                SqlServerStore::migration_history(&sqlserver_options(config, name, database))
                    .await
                    .map(Ok)
                    .map_err(|error| not_opened(name, &error.into()))
            }
            Some(database) => PostgresStore::migration_history(&postgres_options(config, name, database), migrations)
                .await
                .map_err(|error| not_opened(name, &error.into())),
        }
    }

    async fn foreign_tables(&self, config: &Config) -> Result<Result<Vec<String>, MigrationError>, Failure> {
        let name = self.store.name();
        match config.stores.get(name) {
            None => Ok(Engine::foreign_tables(&config.host.data)),
            Some(database) if database.kind == StoreKind::SqlServer => {
                SqlServerStore::foreign_tables(&sqlserver_options(config, name, database))
                    .await
                    .map(Ok)
                    .map_err(|error| not_opened(name, &error.into()))
            }
            Some(database) => PostgresStore::foreign_tables(&postgres_options(config, name, database))
                .await
                .map_err(|error| not_opened(name, &error.into())),
        }
    }

    async fn record_baseline(
        &self,
        config: &Config,
        engine: Option<&Engine>,
        rows: &History,
    ) -> Result<Result<(), MigrationError>, Failure> {
        let name = self.store.name();
        match config.stores.get(name) {
            None => Ok(engine.expect("the caller opens the embedded engine").record_baseline(rows).await),
            Some(database) if database.kind == StoreKind::SqlServer => {
                SqlServerStore::record_baseline(&sqlserver_options(config, name, database), rows)
                    .await
                    .map_err(|error| not_opened(name, &error.into()))
            }
            Some(database) => {
                let options = postgres_options(config, name, database);
                PostgresStore::record_baseline(&options, &self.migrations, rows, &print_wait)
                    .await
                    .map_err(|error| not_opened(name, &error.into()))
            }
        }
    }

    async fn apply_next(
        &self,
        config: &Config,
        engine: Option<&Engine>,
    ) -> Result<Result<Vec<usize>, MigrationError>, Failure> {
        let name = self.store.name();
        let migrations = &self.migrations;
        match config.stores.get(name) {
            None => Ok(engine.expect("the caller opens the embedded engine").migrate_next(migrations).await),
            Some(database) if database.kind == StoreKind::SqlServer => {
                SqlServerStore::migrate_next(&sqlserver_options(config, name, database), migrations)
                    .await
                    .map_err(|error| not_opened(name, &error.into()))
            }
            Some(database) => {
                PostgresStore::migrate_next(&postgres_options(config, name, database), migrations, &print_wait)
                    .await
                    .map_err(|error| not_opened(name, &error.into()))
            }
        }
    }
}

async fn apply_all(
    targets: Vec<Target>,
    config: &Config,
    engine: Option<&Engine>,
    on_save: bool,
) -> Result<(), Failure> {
    let mut plans = Vec::new();
    for target in &targets {
        plans.push(target.plan(config, None).await?);
    }
    for (target, plan) in targets.iter().zip(&plans) {
        // An autosaved file may be incomplete, and a migration on a server cannot be undone.
        if !on_save || !config.stores.contains_key(target.store.name()) {
            target.apply(config, plan, engine, DEV_LOCK_WAIT).await?;
        } else if target.print_pending(plan) > 0 {
            anstream::println!("run `sprag migrate` or restart `sprag dev` to apply pending migrations");
        }
    }
    Ok(())
}

/// For `dev`: migrates every store now, and the embedded one whenever a file is saved until the async runtime stops.
pub(crate) async fn apply_and_watch(config: &Config, engine: Option<&Engine>) -> Result<(), Failure> {
    let initial = targets(config)?;
    if initial.is_empty() {
        return Ok(());
    }
    apply_all(initial.clone(), config, engine, false).await?;
    let config = config.clone();
    let engine = engine.cloned();
    tokio::spawn(async move {
        let mut previous = Ok(initial.clone());
        let mut handled = Ok(initial);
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
