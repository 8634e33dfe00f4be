//! `sprag migrate`.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    migrations, resources, terminal,
};
use sprag_config::{Config, StoreRef};
use sprag_migrations::Baseline;

use crate::output;

#[derive(Debug, Args)]
#[command(after_help = "\
Applies the numbered SQL files in the directory that `migrations` under [host] names, each in one transaction unless
it has the line `-- no-transaction`.

Examples:
  sprag migrate
  sprag migrate --dry-run --store main
  sprag migrate --baseline 12")]
pub(crate) struct MigrateArgs {
    /// List pending migrations without applying them
    #[arg(long)]
    dry_run: bool,
    /// The last migration that another tool has applied. Required for the first migration of a database with tables
    #[arg(long, value_name = "VERSION|none")]
    baseline: Option<Baseline>,
    /// Migrate only this store [default: every store in which handlers run SQL]
    #[arg(long, value_name = "NAME")]
    store: Option<String>,
    /// How long to retry a file that cannot get its locks. Each attempt waits for 2 s
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = sprag_config::parse_duration)]
    lock_wait: Duration,
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    config: PathBuf,
}

pub(crate) fn migrate(args: &MigrateArgs) -> Outcome {
    let config = Config::load(&args.config)?;
    let misconfigured = |text: String, help| Failure::new(Exit::Configuration, text).code("SPR0711").help(help);
    if config.host.migrations.is_none() {
        let text = format!("{} names no migrations directory", args.config.display());
        return Err(misconfigured(text, "add migrations = \"migrations\" under [host]"));
    }
    let mut targets = migrations::targets(&config)?;
    targets.retain(|target| args.store.as_ref().is_none_or(|name| name == target.store.name()));
    if targets.is_empty() {
        let store = args.store.as_ref().map(|name| format!(" in store {name:?}")).unwrap_or_default();
        let help = "an endpoint needs inbox = { mode = \"transaction\" } for that";
        return Err(misconfigured(format!("no endpoint runs SQL{store}"), help));
    }
    resources::executor()?.block_on(async {
        let engine = match !args.dry_run && targets.iter().any(|target| matches!(target.store, StoreRef::Embedded(_))) {
            true => Some(sprag_assembly::engine::open_embedded(&config).await.map_err(explain_lock)?),
            false => None,
        };
        // No store changes unless all can be migrated.
        let mut plans = Vec::new();
        for target in &targets {
            target.skipped().for_each(|text| terminal::warn(&text));
            plans.push(target.plan(&config, args.baseline.as_ref()).await?);
        }
        for (target, plan) in targets.iter().zip(&plans) {
            let count = match args.dry_run {
                true => target.print_pending(plan),
                false => target.apply(&config, plan, engine.as_ref(), args.lock_wait).await?,
            };
            if count == 0 {
                let store = target.store.name();
                let count = target.migrations.len();
                output::line(&format!("{store} is up to date; migrations so far: {count}"))?;
            }
        }
        Ok(Exit::Done)
    })
}

fn explain_lock(failure: Failure) -> Failure {
    match failure.exit {
        Exit::DataHeld => failure.help(
            "stop the host to migrate the embedded engine; `sprag dev` applies migrations itself when you save them",
        ),
        _ => failure,
    }
}
