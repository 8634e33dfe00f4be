//! Shows, compares and creates the entities that endpoints need on Service Bus and RabbitMQ.

pub(super) mod rabbitmq;

use serde_json::{Map, Value};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    namespaces, resources,
    terminal::{GOOD, WAITING},
};
use sprag_config::Config;
use sprag_servicebus::{
    administration,
    topology::{self, ApplyError, Progress, view},
};

use crate::{
    args::{TopologyArgs, TopologyCommand},
    output,
};

pub(crate) fn topology(verb: &TopologyCommand) -> Outcome {
    let (TopologyCommand::Show(args) | TopologyCommand::Diff(args) | TopologyCommand::Apply(args)) = verb;
    let config = Config::load(&args.config)?;
    let chosen = chosen(&config, args)?;
    let runtime = resources::executor()?;
    let mut all = Map::new();
    let mut exit = Exit::Done;
    for name in chosen {
        let Some(namespace) = config.servicebus.get(name) else {
            let report = runtime.block_on(rabbitmq::run(verb, &config, name, args.json))?;
            said(args, &report.lines.join("\n"))?;
            if report.has_differences {
                exit = Exit::Failed;
            }
            all.insert(name.to_owned(), report.json);
            continue;
        };
        let administration = namespaces::administration(name, namespace)?;
        let wanted = namespaces::wanted(&config, name);
        if !args.json {
            anstream::eprintln!("[servicebus.{name}] at {}", administration.host());
        }
        let one = match verb {
            TopologyCommand::Show(_) => {
                let current = runtime.block_on(topology::current(&administration, &wanted)).map_err(unreached)?;
                let entities = view::show(&wanted, &current);
                said(args, &view::show_text(&entities))?;
                serde_json::to_value(entities)
            }
            TopologyCommand::Diff(_) => {
                let current = runtime.block_on(topology::current(&administration, &wanted)).map_err(unreached)?;
                let steps = view::steps(&topology::diff(&wanted, &current));
                if !(steps.changes.is_empty() && steps.conflicts.is_empty()) {
                    exit = Exit::Failed;
                }
                said(args, &view::steps_text(&steps))?;
                serde_json::to_value(steps)
            }
            TopologyCommand::Apply(_) => {
                let mut progress = |progress: Progress<'_>| {
                    if !args.json {
                        tell(&progress);
                    }
                };
                let report = runtime
                    .block_on(topology::apply(&administration, &wanted, &mut progress))
                    .map_err(|error| not_applied(error, args))?;
                let applied = view::applied(&report);
                said(args, &view::applied_text(&applied))?;
                serde_json::to_value(applied)
            }
        };
        all.insert(name.to_owned(), one.map_err(|error| Failure::failed(error.to_string()))?);
    }
    if args.json {
        output::json(&Value::Object(all))?;
    }
    Ok(exit)
}

fn chosen<'c>(config: &'c Config, args: &'c TopologyArgs) -> Result<Vec<&'c str>, Failure> {
    let all: Vec<&str> = config.servicebus.keys().chain(config.rabbitmq.keys()).map(String::as_str).collect();
    match args.transport.as_deref() {
        Some(name) if all.contains(&name) => Ok(vec![name]),
        Some(name) => {
            let known = if all.is_empty() { "none".to_owned() } else { all.join(", ") };
            Err(Failure::usage(format!("there is no [servicebus.{name}] or [rabbitmq.{name}]; configured: {known}")))
        }
        None if all.is_empty() => {
            let text = format!("{} has no [servicebus.NAME] or [rabbitmq.NAME] section", args.config.display());
            Err(Failure::new(Exit::Configuration, text)
                .code("SPR0106")
                .help("a host creates each [[queue]] and [[topic]] when it starts"))
        }
        None => Ok(all),
    }
}

fn said(args: &TopologyArgs, text: &str) -> Result<(), Failure> {
    if args.json { Ok(()) } else { output::line(text.trim_end()) }
}

fn tell(progress: &Progress<'_>) {
    match progress {
        Progress::Doing(change) => anstream::eprintln!("  {WAITING}…{WAITING:#} {change}"),
        Progress::Done(change) => anstream::eprintln!("  {GOOD}done{GOOD:#} {change}"),
        Progress::LookingAgain { change, error } => {
            anstream::eprintln!(
                "  {WAITING}retry{WAITING:#} {change}: another client changed it concurrently ({error})"
            );
        }
    }
}

fn unreached(error: administration::Error) -> Failure {
    let exit = match &error {
        administration::Error::Unreachable { .. }
        | administration::Error::Timeout { .. }
        | administration::Error::Busy { .. } => Exit::TryAgain,
        _ => Exit::Failed,
    };
    Failure::new(exit, error.to_string()).code("SPR0501").help("sprag explain SPR0501")
}

fn not_applied(error: ApplyError, args: &TopologyArgs) -> Failure {
    let applied = view::applied(error.report());
    if !args.json && !applied.done.is_empty() {
        anstream::eprintln!("{}", view::applied_text(&applied).trim_end());
    }
    match error {
        ApplyError::Administration { error, change, .. } => {
            let failure = unreached(error);
            let place = change.map(|change| format!("{change}: ")).unwrap_or_default();
            Failure { text: format!("{place}{}", failure.text), ..failure }
        }
        error => Failure::failed(error.to_string()).code("SPR0502").help("sprag explain SPR0502"),
    }
}
