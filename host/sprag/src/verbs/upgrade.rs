//! `upgrade`: reports or applies the upgrade of an earlier release's data.

use std::path::{Path, PathBuf};

use clap::Args;
use sprag_assembly::{
    data_directory::is_data_directory,
    dev::HostSettings,
    failure::{Exit, Failure, Outcome},
    resources,
    terminal::{self, BAD, GOOD, WAITING},
    upgrade::{self, Consent, HandlerVerdict, Obstacle, Report, ServiceVerdict, Status, WorkflowVerdict},
};
use sprag_config::Config;

use super::serve::start_log;
use crate::{args::LogFormat, output};

#[derive(Debug, Args)]
#[command(after_help = "\
Rebuild the handlers into the handlers folder first. Without --apply, nothing is changed, and hosts may be running. If
--apply is interrupted, run it again.

Examples:
  sprag upgrade
  sprag upgrade --apply
  sprag upgrade --apply --hold --yes --config /etc/sprag/sprag.toml")]
pub(crate) struct UpgradeArgs {
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    config: PathBuf,
    /// Convert the data; all hosts must be stopped
    #[arg(long)]
    apply: bool,
    /// Hold the workflows that cannot continue for an operator, instead of refusing
    #[arg(long, requires = "apply")]
    hold: bool,
    /// Confirm that the PostgreSQL and SQL Server stores have a backup
    #[arg(long, requires = "apply")]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &UpgradeArgs) -> Outcome {
    let folder = args.config.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    let settings = HostSettings::of_project(load(&args.config, folder)?, folder);
    // The report has what the runtime would say about the handlers.
    start_log(LogFormat::Human, "warn,sprag_runtime=error,sprag_assembly::upgrade=info")?;
    let consent = Consent { holds_workflows: args.hold, has_backup: args.yes };
    let report = resources::executor()?.block_on(async {
        match args.apply {
            true => upgrade::apply(&settings, folder, consent).await,
            false => upgrade::report(&settings, folder).await,
        }
    })?;
    if args.json {
        output::json(&report)?;
    } else {
        print_findings(&report)?;
        print_conclusion(&report, args.apply)?;
    }
    match report.status {
        Status::Blocked => {
            let obstacles = report.obstacles().into_iter().filter(|it| !args.hold || *it != Obstacle::Workflows);
            let remedies = String::from_iter(obstacles.map(|obstacle| format!("\n  {}", obstacle.remedy())));
            Err(Failure::failed(format!("the upgrade cannot be applied yet; nothing was changed:{remedies}"))
                .code(upgrade::REFUSED))
        }
        Status::Ready if args.apply => {
            let stores = Vec::from_iter(report.servers().map(|name| format!("[store.{name}]"))).join(", ");
            Err(Failure::usage(format!("nothing was changed, because only a backup of {stores} leads back"))
                .help("stop all hosts, take that backup, and add --yes"))
        }
        Status::UpToDate | Status::Ready | Status::Upgraded => Ok(Exit::Done),
    }
}

/// A project of `sprag dev` can have data without a configuration file.
fn load(file: &Path, folder: &Path) -> Result<Config, Failure> {
    let is_project = file.ends_with(sprag_config::FILE) && !file.exists() && is_data_directory(&folder.join(".sprag"));
    Ok(if is_project { Config::for_folder(folder) } else { Config::load_for_upgrade(file) }?)
}

fn print_findings(report: &Report) -> Result<(), Failure> {
    let line = |style: anstyle::Style, label: &str, text: String| {
        output::line(&format!("{style}{label:<13}{style:#}  {}", terminal::safe(&text)))
    };
    for store in &report.stores {
        let text = match store.is_migrated() {
            true => format!("{}: schema {}, with data to convert", store.name, store.to),
            false => format!("{}: schema {} to {}", store.name, store.from, store.to),
        };
        line(GOOD, "store", text)?;
    }
    for default in &report.defaults {
        line(BAD, "new default", default.to_string())?;
    }
    for handler in &report.handlers {
        let (style, label) = match handler.status {
            HandlerVerdict::Replaced => (GOOD, "replaced"),
            HandlerVerdict::Declined => (WAITING, "declined"),
            HandlerVerdict::NeedsRebuild => (BAD, "needs rebuild"),
            HandlerVerdict::TrialEnds => (WAITING, "trial ends"),
            HandlerVerdict::CurrentRules => (WAITING, "current rules"),
        };
        line(style, label, format!("handler {}: {}", handler.name, handler.detail))?;
    }
    for service in &report.services {
        let (style, label) = match service.status {
            ServiceVerdict::RemovedKeys => (BAD, "removed keys"),
            ServiceVerdict::WrongEndpoints => (BAD, "endpoints"),
            ServiceVerdict::SharesEndpoint => (BAD, "needs split"),
            ServiceVerdict::HasMessages => (BAD, "has messages"),
            ServiceVerdict::Moves => (WAITING, "moves"),
            ServiceVerdict::FullTypes => (WAITING, "routing keys"),
        };
        line(style, label, format!("service {}: {}", service.name, service.detail))?;
        if let Some(split) = &service.split {
            output::line(&format!("\n{}", terminal::safe(split)))?;
        }
    }
    for workflow in &report.workflows {
        let (style, label) = match workflow.status {
            WorkflowVerdict::Continues => (GOOD, "continues"),
            WorkflowVerdict::NeedsReview => (WAITING, "needs review"),
            WorkflowVerdict::DoesNotFit => (BAD, "does not fit"),
        };
        let session = terminal::id(workflow.session.as_str());
        let reason = workflow.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        line(style, label, format!("workflow {} in {session} at {}{reason}", workflow.event_type, workflow.endpoint))?;
    }
    Ok(())
}

fn print_conclusion(report: &Report, applies: bool) -> Result<(), Failure> {
    match report.status {
        Status::UpToDate => output::line("the data is up to date"),
        Status::Ready if !applies => output::line(
            "\nNothing was changed. To upgrade, stop all hosts, back up any PostgreSQL or SQL Server store,\n\
             and run `sprag upgrade --apply --yes`.\n\
             Afterwards only a backup leads back, and restoring it loses all later work.",
        ),
        Status::Ready | Status::Blocked => Ok(()),
        Status::Upgraded => {
            output::line("\nThe upgrade is complete; start the hosts.")?;
            if let Some(backup) = &report.backup {
                let path = terminal::safe(&backup.display().to_string());
                output::line(&format!("The old database is in {path}. Delete it once you no longer need it."))?;
            }
            match report.count_held() {
                0 => Ok(()),
                held => output::line(&format!("Held workflows: {held}. See `sprag workflows --status failed`.")),
            }
        }
    }
}
