//! Upgrades the data of earlier releases. Hosts open a store only once it has this release's completion mark.
//!
//! `survey` reads the stores and loads the handlers without changing anything, and its result is the [`Report`].
//! [`apply`] then takes these stages, each of which can be repeated after a kill:
//!
//! 1. It copies the embedded database, unless an earlier run has already migrated it.
//! 2. It migrates the schemas (`stores`). From then on older releases refuse them.
//! 3. It runs the `conversions` of stored data.
//! 4. It writes each store's completion mark.
//!
//! To add a change of tables, give the store a schema step. To convert stored values, add a function to `conversions`.
//! To make the user state a changed default of the configuration, add it to `defaults`. For another decision, add its
//! findings to the [`Report`] in `survey`, and name them in [`Report::obstacles`] or [`Report::needs_decision`].

mod conversions;
mod defaults;
mod report;
mod services;
mod stores;
mod survey;
mod unclaimed_types;

use std::path::{Path, PathBuf};

use sprag_config::Config;
use sprag_embedded::Upgrade;
pub use sprag_releases::{HandlerFinding, HandlerVerdict};
use sprag_runtime::{Registry, Runtime};

pub use self::report::{
    ChangedDefault, Obstacle, OutdatedStore, REFUSED, Report, Section, ServiceFinding, ServiceVerdict, Status,
    WorkflowFinding, WorkflowVerdict,
};
use self::survey::{Installation, Survey};
pub use self::unclaimed_types::unclaimed_types;
use crate::{
    backup,
    dev::HostSettings,
    engine::{self, blocking},
    failure::{Exit, Failure},
    plan::Plan,
    resources,
};

/// What the user has allowed.
#[derive(Debug, Clone, Copy)]
pub struct Consent {
    /// Workflows that cannot continue are held for an operator.
    pub holds_workflows: bool,
    /// The stores on database servers have a backup.
    pub has_backup: bool,
}

/// Says what an upgrade would do. Changes nothing, and works beside running hosts. `folder` is the project's directory.
pub async fn report(settings: &HostSettings, folder: &Path) -> Result<Report, Failure> {
    let outdated = stores::outdated(&settings.config).await?;
    if outdated.is_empty() {
        return review_configuration(&settings.config).await;
    }
    let runtime = resources::runtime(&settings.config).await?;
    Ok(Survey::take(Installation::new(settings, folder, &runtime), outdated).await?.report)
}

/// The deployed versions that a host would serve, but cannot load, and the declined files. The stores must be up to date.
pub async fn unloadable_versions(config: &Config) -> Result<Vec<HandlerFinding>, Failure> {
    survey::unloadable_versions(config).await
}

/// Upgrades the stores, unless the report has the status [`Status::Blocked`] or [`Status::Ready`]. The latter means
/// that a backup has yet to be confirmed.
pub async fn apply(settings: &HostSettings, folder: &Path, consent: Consent) -> Result<Report, Failure> {
    let config = &settings.config;
    if stores::outdated(config).await?.is_empty() {
        // The file may have been copied from an older data directory.
        conversions::convert_token_file(config)?;
        return review_configuration(config).await;
    }
    let runtime = resources::runtime(config).await?;
    let may_proceed = |report: &mut Report| {
        let is_blocked = report.obstacles().iter().any(|it| !consent.holds_workflows || *it != Obstacle::Workflows);
        report.status = if is_blocked { Status::Blocked } else { Status::Ready };
        !is_blocked && (consent.has_backup || report.servers().next().is_none())
    };
    run(Installation::new(settings, folder, &runtime), may_proceed).await
}

/// The report of a host without outdated data, whose configuration can still be that of an earlier release.
async fn review_configuration(config: &Config) -> Result<Report, Failure> {
    let services = services::review(config, &Registry::new(Vec::new()), &[]).await?;
    let status = if services.is_empty() { Status::UpToDate } else { Status::Blocked };
    Ok(Report { status, services, ..Report::default() })
}

/// Upgrades the embedded engine of a host that has no other store, unless its user has something to decide.
pub(crate) async fn at_start(plan: &Plan, runtime: &Runtime) -> Result<(), Failure> {
    let Plan { config, has_default_endpoint, folder, .. } = plan;
    let installation = Installation {
        config,
        has_default_endpoint: *has_default_endpoint,
        folder,
        runtime,
        file_policy: plan.file_policy(),
    };
    let report = run(installation, |report| !report.needs_decision()).await?;
    if matches!(report.status, Status::Ready | Status::Blocked) {
        return Err(report.start_failure(&config.host.data.join(sprag_embedded::FILE)));
    }
    if report.count_held() > 0 {
        tracing::warn!("the upgrade has held {} workflows; see `sprag workflows --status failed`", report.count_held());
    }
    if let Some(backup) = &report.backup {
        tracing::warn!("upgraded the database; delete its old copy {} once you no longer need it", backup.display());
    }
    Ok(())
}

async fn run(installation: Installation<'_>, may_proceed: impl FnOnce(&mut Report) -> bool) -> Result<Report, Failure> {
    let config = installation.config;
    let data = &config.host.data;
    let is_embedded = config.host.engine.is_none() && data.join(sprag_embedded::FILE).exists();
    let embedded = is_embedded.then(|| Upgrade::lock(engine::embedded_options(config)));
    let embedded = embedded.transpose().map_err(|error| stop_first(engine::not_opened(error)))?;
    let _lock =
        (!is_embedded && data.is_dir()).then(|| engine::lock_directory(data)).transpose().map_err(stop_first)?;

    let outdated = stores::outdated(config).await?;
    if outdated.is_empty() {
        return Ok(Report::default());
    }
    stores::refuse_connected_hosts(config, &outdated).await?;
    let mut survey = Survey::take(installation, outdated).await?;
    if !may_proceed(&mut survey.report) {
        return Ok(survey.report);
    }

    let outdated = &survey.report.stores;
    let (embedded, backup) = match (embedded, outdated.iter().find(|store| store.server.is_none())) {
        (Some(upgrade), Some(store)) => back_up(upgrade, store, data).await.map(|(it, backup)| (Some(it), backup))?,
        (embedded, _) => (embedded, None),
    };
    tracing::info!("migrating the schema; a large database can take minutes");
    let opened = stores::migrate(config, embedded, outdated).await.map_err(unfinished)?;
    let converted = async {
        let workflows = conversions::run(&survey, &opened).await?;
        opened.complete(config).await.map(|()| workflows)
    };
    let converted = converted.await;
    opened.close().await;
    let workflows = converted.map_err(unfinished)?;
    tracing::info!("upgrade complete");
    Ok(Report { status: Status::Upgraded, workflows, backup, ..survey.report })
}

/// Returns the copy's path. Once the schema is migrated, the data may be partly converted, so an existing copy stays.
async fn back_up(upgrade: Upgrade, store: &OutdatedStore, data: &Path) -> Result<(Upgrade, Option<PathBuf>), Failure> {
    let path = data.join(format!("before-upgrade-{}.db", store.to));
    if store.is_migrated() {
        return Ok((upgrade, path.exists().then_some(path)));
    }
    tracing::info!("copying the database to {}", path.display());
    let failed = |error: &dyn std::fmt::Display| {
        Failure::failed(format!("cannot copy the database, so nothing was upgraded: {error}"))
            .code("SPR0403")
            .help("the data directory needs room for a second copy of engine.db")
    };
    let beside = backup::read_beside(data).map_err(|error| failed(&error))?;
    let copied = blocking(move || upgrade.back_up(&path, &beside).map(|()| (upgrade, Some(path))));
    copied.await?.map_err(|error| failed(&error))
}

fn stop_first(failure: Failure) -> Failure {
    if failure.exit == Exit::DataHeld { failure.help("stop all hosts before `sprag upgrade --apply`") } else { failure }
}

fn unfinished(failure: Failure) -> Failure {
    failure.help("the upgrade has not finished; correct this, and run `sprag upgrade --apply --yes` again")
}
