//! `dev` and `run`.

use std::path::Path;

use sprag_assembly::{
    Show,
    dev::{DevLoop, HostSettings},
    failure::{Exit, Failure, Outcome},
    log,
};
use sprag_config::Config;
use tracing_subscriber::{EnvFilter, fmt, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use crate::args::{DevArgs, LogFormat, RunArgs};

pub(crate) fn dev(args: &DevArgs) -> Outcome {
    start_log(LogFormat::Human, if args.quiet { "warn" } else { "warn,sprag::handler=info" })?;
    if !args.dir.is_dir() {
        return Err(Failure::usage(format!("{} is not a directory", args.dir.display())));
    }
    let options = sprag_assembly::dev::with_project_root(&args.to_options());
    let (dev, settings) = DevLoop::new(&options)?;
    if args.undo_move {
        sprag_assembly::engine::undo_move(&settings.config)?;
    }
    sprag_assembly::serve(settings, &options.dir, Some((dev, Show { messages: !args.quiet })))
}

pub(crate) fn run(args: &RunArgs) -> Outcome {
    let config = Config::load(&args.config)?;
    for endpoint in config.endpoints.iter().filter(|endpoint| !endpoint.allow_volatile) {
        if let Some(what) = endpoint.volatile() {
            let name = endpoint.name.as_str();
            let text = format!("endpoint {name:?} keeps {what} in memory, so the data is lost when the host stops");
            return Err(Failure::new(Exit::Configuration, text)
                .code("SPR0104")
                .help("use a durable store, or set allow_volatile = true in its [[endpoint]]"));
        }
    }
    start_log(args.log, "info")?;
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    if args.undo_move {
        sprag_assembly::engine::undo_move(&config)?;
    }
    let folder = args.config.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new(".")).to_owned();
    sprag_assembly::serve(HostSettings { config, has_default_endpoint: false }, &folder, None)
}

/// To stderr; `SPRAG_LOG` says how much.
pub(super) fn start_log(format: LogFormat, otherwise: &str) -> Result<(), Failure> {
    // lapin logs ordinary disconnects as errors; the connectors report them with context.
    let filter = match std::env::var("SPRAG_LOG") {
        Ok(wanted) if !wanted.is_empty() => EnvFilter::try_new(format!("lapin=off,{wanted}"))
            .map_err(|error| Failure::usage(format!("SPRAG_LOG: {error}")))?,
        _ => EnvFilter::new(format!("lapin=off,{otherwise},wasmtime=warn,cranelift=warn")),
    };
    let registry = tracing_subscriber::registry().with(filter);
    let colours = anstream::AutoStream::choice(&std::io::stderr()) != anstream::ColorChoice::Never;
    let started = match format {
        LogFormat::Human => {
            let layer = fmt::layer().with_writer(std::io::stderr).with_ansi(colours).with_target(false);
            registry.with(layer.fmt_fields(log::human_fields())).try_init()
        }
        LogFormat::Json => {
            let writer = || log::JsonWriter(std::io::stderr());
            registry.with(fmt::layer().json().flatten_event(true).with_writer(writer)).try_init()
        }
    };
    started.map_err(|error| Failure::failed(format!("cannot set up logging: {error}")))
}
