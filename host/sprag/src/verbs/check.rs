//! Checks a configuration without running it.

use std::{io::Write as _, path::Path, sync::Arc};

use serde::Serialize;
use sprag_api::view::Listing;
use sprag_runtime::{Registry, Resolution, watch::Roster};

use sprag_assembly::{
    databases::{self, Problem},
    dev::HostSettings,
    failure::{Exit, Failure, NEEDS_UPGRADE, Outcome},
    namespaces, resources,
    terminal::{self, BAD, GOOD, WAITING},
    upgrade::{self, HandlerFinding, HandlerVerdict, Status},
};
use sprag_config::{Config, ConfigError, ConfigFinding, json_schema, sample};
use sprag_servicebus::{connector::SourceQueue, topology::Severity};
use sprag_worker::workflows::unsupported_reason;

use super::{check_schedules::SchedulePreview, check_types, offsets::describe_lag};
use crate::{
    args::CheckArgs,
    live_check::{self, StepResult},
    output,
};

/// Something that `check` found.
#[derive(Debug, Default, Serialize)]
struct Found {
    /// `error`, `warning` or `note`; for a step of the live check also `ok` or `skipped`.
    level: &'static str,
    code: Option<&'static str>,
    line: Option<usize>,
    column: Option<usize>,
    /// The environment variable that it is about.
    variable: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<&'static str>,
    text: String,
}

impl Found {
    fn coded(level: &'static str, code: &'static str, text: String) -> Self {
        Self { level, code: Some(code), text, ..Self::default() }
    }

    fn warning(text: String) -> Self {
        Self { level: "warning", text, ..Self::default() }
    }
}

/// The output of `--json`. Schedules are no findings, so they are not among the items.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    findings: Listing<Found>,
    schedules: Vec<SchedulePreview>,
}

pub(crate) fn check(args: &CheckArgs) -> Outcome {
    if args.print_sample || args.print_schema {
        let text = if args.print_schema { json_schema() } else { sample() };
        std::io::stdout().write_all(text.as_bytes()).map_err(|error| Failure::failed(error.to_string()))?;
        return Ok(Exit::Done);
    }
    let mut schedules = Vec::new();
    let (exit, found) = match load(&args.config) {
        Err(wrong) => {
            if !args.json {
                anstream::eprintln!("{wrong}");
            }
            let found = wrong.findings.into_iter().map(|ConfigFinding { at, variable, code, text }| {
                let (line, column) = at.unzip();
                Found { line, column, variable, ..Found::coded("error", code, text) }
            });
            (Exit::Configuration, found.collect())
        }
        Ok((config, proxy_warnings)) => {
            let mut found: Vec<Found> = components(&config, args.deployed)?;
            found.extend(elsewhere(&config)?);
            found.extend(stored_data(&config, &found)?);
            found.extend(config.warnings().into_iter().chain(proxy_warnings).map(Found::warning));
            if !args.json {
                for one in &found {
                    let style = if one.level == "error" { BAD } else { WAITING };
                    let code = one.code.map(|code| format!(" [{code}]")).unwrap_or_default();
                    anstream::eprintln!("{style}{}:{style:#} {}{code}", one.level, terminal::safe(&one.text));
                }
            }
            schedules.extend(config.schedules.iter().map(SchedulePreview::of));
            if !args.json {
                schedules.iter().try_for_each(SchedulePreview::print)?;
            }
            if args.live {
                for StepResult { level, step, text } in live_check::run(&config, !args.json)? {
                    found.push(Found { level, step: Some(step), text, ..Found::default() });
                }
            }
            let failed = found.iter().any(|found| found.level == "error");
            if !args.json && !failed {
                output::line(&format!("{GOOD}ok{GOOD:#} {}", args.config.display()))?;
            }
            (if failed { Exit::Failed } else { Exit::Done }, found)
        }
    };
    if args.json {
        output::json(&Report { findings: Listing::whole(found), schedules })?;
    }
    Ok(exit)
}

/// Loads the configuration and checks the proxy variables, whose warnings it also returns.
fn load(file: &Path) -> Result<(Config, Vec<String>), ConfigError> {
    let config = Config::load(file)?;
    let warnings = sprag_assembly::proxy::check().map_err(|invalid| {
        let text = format!("invalid proxy URL: {}", invalid.problem);
        let finding = ConfigFinding {
            at: None,
            variable: Some(invalid.variable.into()),
            code: sprag_assembly::proxy::INVALID,
            text,
        };
        ConfigError { file: file.to_owned(), findings: vec![finding] }
    })?;
    Ok((config, warnings))
}

/// Loads every component as a host would, and says what is refused and which handlers are named but not there.
fn components(config: &Config, are_deployed: bool) -> Result<Vec<Found>, Failure> {
    let registry = Registry::new(resources::handlers_of(config));
    // The user who runs `check` may have no access to the host's data.
    let (roster, unreadable) = match sprag_assembly::local_roster(config) {
        Ok(roster) => (roster.read_only(), None),
        Err(failure) => (Roster::default(), Some(failure.text)),
    };
    let refusals = sprag_assembly::load_all(config, &registry, roster)?;
    let error = |text| Found::coded("error", "SPR0405", text);
    let mut found = Vec::new();
    let mut names: Vec<_> = registry.handlers().iter().map(|handler| handler.name().clone()).collect();
    for (name, text) in refusals {
        found.push(error(format!("{}: {text}", config.host.handlers.join(format!("{name}.wasm")).display())));
        names.push(name);
    }
    found.extend(unreadable.map(|text| Found::coded("warning", "SPR0403", text)));
    found.extend(unsupported_workflows(config, &registry).into_iter().map(error));
    found.extend(sprag_assembly::split_workflows(&registry).into_iter().map(Found::warning));
    found.extend(check_types::warnings(config, &registry)?.into_iter().map(Found::warning));
    if are_deployed {
        return Ok(found);
    }
    found.extend(sprag_assembly::unused_settings(config, &names).into_iter().map(Found::warning));
    for endpoint in &config.endpoints {
        if let Err(why) = registry.ready(&endpoint.name) {
            let folder = config.host.handlers.display();
            found.push(error(format!(
                "endpoint {:?} cannot process messages: {why} (handlers are in {folder}; \
                 if they come from `sprag deploy`, add --deployed)",
                endpoint.name.as_str()
            )));
        }
        for name in &endpoint.queries {
            let problem = match registry.resolve_first(&endpoint.name, std::slice::from_ref(name)) {
                Resolution::Unclaimed => "no handler claims it".to_owned(),
                Resolution::Handler(it) if it.is_service() => {
                    sprag_runtime::needs_component(it.name(), "answer a query")
                }
                Resolution::Handler(_) | Resolution::NotReady(_) => continue,
            };
            let (endpoint, name) = (endpoint.name.as_str(), name.as_str());
            found.push(error(format!("endpoint {endpoint:?} lists {name:?} in `queries`, but {problem}")));
        }
    }
    Ok(found)
}

/// Whether the stores need an upgrade, whether deployed versions can load, and whether a file is declined.
fn stored_data(config: &Config, earlier: &[Found]) -> Result<Vec<Found>, Failure> {
    let unloadable = |handler: &HandlerFinding| {
        Found::coded("error", "SPR0405", format!("handler {}: {}", handler.name, handler.detail))
    };
    let inspect = async {
        let settings = HostSettings { config: config.clone(), has_default_endpoint: false };
        let report = upgrade::report(&settings, Path::new(".")).await?;
        if report.status == Status::UpToDate {
            return Ok(upgrade::unloadable_versions(config).await?.iter().map(unloadable).collect());
        }
        // `components` has reported the refused files.
        let is_new = |handler: &&HandlerFinding| earlier.iter().all(|found| found.text != handler.detail);
        let mut found =
            Vec::from_iter(report.handlers_with(HandlerVerdict::NeedsRebuild).filter(is_new).map(unloadable));
        let (level, advice) = match config.stores.is_empty() && !report.needs_decision() {
            true => ("warning", "the host will copy and upgrade it when it starts; see `sprag upgrade`"),
            false => ("error", "run `sprag upgrade`"),
        };
        for store in &report.stores {
            let name = store.server.as_ref().map_or("the embedded engine".to_owned(), |name| format!("[store.{name}]"));
            found.push(Found::coded(level, NEEDS_UPGRADE, format!("{name} has data of an earlier release; {advice}")));
        }
        Ok::<_, Failure>(found)
    };
    // The user may have no access to the host's data. An unreachable store has its own finding.
    let unread = |failure: Failure| vec![Found::warning(format!("cannot check the stored versions: {}", failure.text))];
    Ok(resources::executor()?.block_on(inspect).unwrap_or_else(unread))
}

/// One sentence for each workflow that an endpoint could not run.
fn unsupported_workflows(config: &Config, registry: &Registry) -> Vec<String> {
    let mut problems = Vec::new();
    for endpoint in &config.endpoints {
        let is_atomic = resources::is_atomic(endpoint, config);
        let Some(reason) = unsupported_reason(is_atomic, config.has_sessions(endpoint)) else { continue };
        let handlers = registry.handlers();
        for handler in
            handlers.iter().filter(|it| endpoint.handlers.is_empty() || endpoint.handlers.contains(it.name()))
        {
            for workflow in &handler.info().workflows {
                problems.push(format!(
                    "endpoint {:?} cannot run the workflow {} of {}: {reason}",
                    endpoint.name.as_str(),
                    workflow.event_type,
                    handler.name()
                ));
            }
        }
    }
    problems
}

/// What is not on this machine: whether it can be reached, and whether what endpoints need is there.
fn elsewhere(config: &Config) -> Result<Vec<Found>, Failure> {
    let started = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let started = started.map_err(|error| Failure::failed(format!("cannot start threads: {error}")))?;
    let found = Found::coded;
    started.block_on(async {
        let mut all = Vec::new();
        if let Err(failure) = sprag_assembly::engine::reject_embedded_data(config) {
            all.push(found("error", "SPR0407", failure.text));
        }
        if let Err(failure) = sprag_assembly::engine::reject_moved_data(config) {
            all.push(found("error", "SPR0407", format!("{}; {}", failure.text, failure.help.unwrap_or_default())));
        }
        if let Some(provider) = sprag_assembly::identity_provider(config)?
            && let Err(error) = provider.look().await
        {
            all.push(found("warning", "SPR0510", format!("[oidc]: {error}")));
        }
        let mut is_engine_readable = true;
        for (name, database) in &config.stores {
            let warn = |text| all.push(found("warning", "SPR0504", format!("[store.{name}]: {text}")));
            let inspected = databases::inspect(config, name, database, warn).await;
            if config.host.engine.as_ref() == Some(name) {
                is_engine_readable = matches!(inspected, Ok(_) | Err(Problem::Schema(_) | Problem::Outdated(_)));
            }
            match inspected {
                Ok(skew) => {
                    let text = skew.and_then(sprag_operations::describe_skew);
                    all.extend(text.map(|text| found("warning", "SPR0540", format!("[store.{name}]: {text}"))));
                }
                Err(Problem::Schema(_)) if databases::has_no_tables(config, name, database).await => {
                    let (level, advice) = match database.auto_create_table {
                        true => ("warning", "the host will create them when it starts".to_owned()),
                        false => ("error", format!("`sprag schema {name}` prints the SQL that creates them")),
                    };
                    all.push(found(level, "SPR0504", format!("[store.{name}]: Sprag's tables are missing; {advice}")));
                }
                Err(Problem::Schema(text)) if database.auto_create_table => {
                    let text = format!("[store.{name}]: the host will create what is missing; currently: {text}");
                    all.push(found("warning", "SPR0504", text));
                }
                // `stored_data` reports this.
                Err(Problem::Outdated(_)) => {}
                Err(problem) => all.push(found("error", "SPR0504", format!("[store.{name}]: {}", problem.text()))),
            }
        }
        all.extend(
            sprag_assembly::migrations::warnings(config)
                .await
                .into_iter()
                .map(|text| found("warning", "SPR0711", text)),
        );
        if is_engine_readable {
            let warnings = sprag_assembly::inventory::check(config).await.unwrap_or_else(|error| {
                vec![format!("cannot look for removed queues and subscriptions in the engine: {error}")]
            });
            all.extend(warnings.into_iter().map(Found::warning));
        }
        for (name, namespace) in &config.servicebus {
            let transport = namespaces::transport(config, name, namespace)?;
            for (endpoint, _) in namespaces::endpoints(config, name) {
                if let Err(error) = transport.settings(namespaces::entity(endpoint)).await {
                    let text = format!("endpoint {:?}: {error}", endpoint.name.as_str());
                    all.push(found("error", "SPR0501", text));
                } else if let Some(source) = &endpoint.servicebus {
                    let queue = SourceQueue { transport: Arc::clone(&transport), name: source.queue.clone() };
                    all.extend(left_on_broker(endpoint.name.as_str(), &queue).await);
                }
            }
            match namespaces::problems(config, name, namespace).await? {
                Ok(problems) => all.extend(problems.into_iter().map(|problem| {
                    let level = if problem.severity == Severity::Error { "error" } else { "warning" };
                    found(level, "SPR0503", format!("[servicebus.{name}] {problem}"))
                })),
                Err(error) => {
                    let text = format!("[servicebus.{name}]: cannot check its entities: {error}");
                    all.push(found("warning", "SPR0501", text));
                }
            }
        }
        for (name, section) in &config.rabbitmq {
            let mut report = |level, code, text| all.push(found(level, code, format!("[rabbitmq.{name}]: {text}")));
            match super::topology::rabbitmq::problems(&sprag_assembly::rabbitmq::broker(name, section)?, config, name)
                .await
            {
                Ok(problems) => problems.into_iter().for_each(|(level, text)| report(level, "SPR0506", text)),
                Err(error) => report("error", "SPR0505", error.to_string()),
            }
        }
        for name in config.kafka.keys() {
            all.extend(kafka(config, name).await);
        }
        Ok(all)
    })
}

/// Looks for messages on Service Bus that a connector does not read.
async fn left_on_broker(endpoint: &str, queue: &SourceQueue) -> Vec<Found> {
    let found = |level, code, text: &str| Found::coded(level, code, format!("endpoint {endpoint:?}: {text}"));
    let failed = |error| found("warning", "SPR0501", &format!("cannot look for messages that it leaves: {error}"));
    let mut all = Vec::new();
    match queue.has_parked().await {
        Ok(false) => {}
        Ok(true) => {
            let text = "direct mode has parked messages; resolve what `sprag sessions --blocked` lists in that mode";
            all.push(found("error", "SPR0509", text));
        }
        Err(error) => all.push(failed(error)),
    }
    match queue.describe_dead_letters().await {
        Ok(text) => all.extend(text.map(Found::warning)),
        Err(error) => all.push(failed(error)),
    }
    all
}

async fn kafka(config: &Config, name: &str) -> Vec<Found> {
    let report = match sprag_assembly::kafka::inspect(config, name).await {
        Ok(report) => report,
        Err(failure) => {
            let text = format!("{}; {}", failure.text, failure.help.unwrap_or_default());
            return vec![Found::coded("error", "SPR0507", text)];
        }
    };
    let mut found = Vec::new();
    for source in &report.sources {
        let endpoint = format!("endpoint {:?}", source.endpoint.as_str());
        for problem in &source.problems {
            let level = if problem.stops_reading { "error" } else { "warning" };
            found.push(Found::coded(level, "SPR0508", format!("{endpoint}: {}", problem.text)));
        }
        if !source.partitions.is_empty() {
            found.push(Found {
                level: "note",
                text: format!("{endpoint} {}", describe_lag(source)),
                ..Found::default()
            });
        }
    }
    let publish_error = |text: &String| Found::coded("error", "SPR0508", format!("[kafka.{name}]: {text}"));
    found.extend(report.publish_errors.iter().map(publish_error));
    found
}
