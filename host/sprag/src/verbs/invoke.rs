//! `sprag invoke`: runs one message through a component and prints its effects.

mod database;
mod state_file;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use clap::Args;
use serde::Serialize;
use sprag_api::args::parse_id;
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    resources,
    terminal::{self, BAD, FAINT, GOOD, PLAIN, WAITING},
};
use sprag_config::{self as config, Config, Endpoint};
use sprag_core::{format, ids::HandlerName, message::Message};
use sprag_replay::{
    Difference, Effects, HttpError, HttpRequest, HttpResponse, LogLine, NotHandled, Redactor, Run, Sandbox, diff,
};
use sprag_runtime::{
    Compile, Environment, HandlerConfig, LoadError, RunInput, Runtime, RuntimeConfig, needs_component,
};
use sprag_server::wire::NewMessage;

use crate::{args::MessageArgs, output};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag invoke handlers/hello.wasm --type Greeting --body '{\"name\": \"world\"}'
  sprag invoke payment --type OrderPlaced --session c1 --body @order.json --state state.json --json

Nothing is committed. The exit code is 1 if the handler fails.")]
pub(crate) struct InvokeArgs {
    /// Component file, or the name of a handler in the handlers directory
    component: PathBuf,
    /// Event type [default: the type in the message's envelope]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<String>)]
    event_type: Option<String>,
    #[command(flatten)]
    message: MessageArgs,
    /// JSON object with the initial state. The file is never changed
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Message id
    #[arg(long, default_value = "invoke", value_parser = parse_id::<String>)]
    id: String,
    /// Session id
    #[arg(long, value_parser = parse_id::<String>)]
    session: Option<String>,
    /// Correlation id
    #[arg(long, value_name = "ID")]
    correlation_id: Option<String>,
    /// Queue or topic for the handler's reply
    #[arg(long, value_name = "ENTITY")]
    reply_to: Option<String>,
    /// Session id for the reply
    #[arg(long, value_name = "ID", requires = "reply_to")]
    reply_to_session: Option<String>,
    /// Attempt number that the handler sees
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    attempt: u32,
    /// Send the handler's HTTP requests to the hosts that it is granted
    #[arg(long)]
    allow_http: bool,
    /// Configuration file [default: sprag.toml, if it exists]
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Endpoint whose settings apply [default: the first one that runs the handler]
    #[arg(long)]
    endpoint: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn invoke(args: &InvokeArgs) -> Outcome {
    let config = load_config(args.config.as_deref())?;
    refuse_service(args, &config)?;
    let (name, bytes) = read_component(&args.component, &config)?;
    let endpoint = select_endpoint(args.endpoint.as_deref(), &name, &config)?;
    let input = run_input(args, endpoint, &config)?;
    let mut settings = config.handler(&name);
    if !config.handlers.contains_key(&name) {
        // These two reach nothing outside the command, so trying a component needs no configuration.
        settings.grant.push("state".to_owned());
        settings.config.get_or_insert_default();
    }
    let sandbox = load(&args.component, &bytes, settings.clone(), &config)?;
    let environment = Arc::new(LocalEnvironment::new(args.allow_http)?);

    let executor = resources::executor()?;
    let Run { mut recording, mut logs, .. } = executor.block_on(async {
        let uses_sql = endpoint.has_sql() && settings.grant.iter().any(|grant| grant.starts_with("sql:"));
        let sql = if uses_sql { Some(database::open(&config, endpoint).await?) } else { None };
        sandbox.run(RunInput { sql, ..input }, environment.clone()).await.map_err(|error| match error {
            NotHandled::EventType { .. } => Failure::usage(error.to_string()).help("pass one of them with --type"),
            NotHandled::Host(_) => Failure::failed(error.to_string()),
        })
    })?;

    let redactor = Redactor::new(&settings.secrets());
    redactor.redact(&mut recording, &mut logs.iter_mut().map(|line| &mut line.text).collect::<Vec<_>>());
    let invocation = Invocation { effects: recording.effects(), logs, truncated: recording.truncated };
    if args.json { output::json(&invocation) } else { invocation.print() }?;
    if environment.blocked_http.load(Relaxed) {
        terminal::warn("HTTP requests were not sent; add --allow-http to send them");
    }
    Ok(if recording.result.status.is_failure() { Exit::Failed } else { Exit::Done })
}

fn load_config(file: Option<&Path>) -> Result<Config, Failure> {
    let Some(file) = file.or(Some(Path::new(config::FILE)).filter(|file| file.exists())) else {
        return Ok(Config::for_folder(Path::new("."))?);
    };
    // A developer's machine rarely has the secrets of production stores and brokers, and they are not needed here.
    let config = Config::load(file).or_else(|cause| {
        Config::load_offline(file).inspect(|_| {
            terminal::warn(&format!("`env:` and `file:` values stay unresolved: {cause}"));
        })
    })?;
    Ok(if config.endpoints.is_empty() { config.with_folder(Path::new(".")) } else { config })
}

fn refuse_service(args: &InvokeArgs, config: &Config) -> Result<(), Failure> {
    let Some(name) = config.services().find(|name| args.component.as_os_str() == name.as_str()) else { return Ok(()) };
    let endpoint = select_endpoint(args.endpoint.as_deref(), name, config)?;
    Err(Failure::usage(needs_component(name, "run without a host"))
        .help(format!("start a host and the application, and send the message with `sprag call {}`", endpoint.source)))
}

fn read_component(argument: &Path, config: &Config) -> Result<(HandlerName, Vec<u8>), Failure> {
    let is_name = argument.file_name() == Some(argument.as_os_str())
        && argument.extension().is_none_or(|ending| ending != "wasm");
    let file = if is_name && !argument.is_file() {
        config.host.handlers.join(argument).with_added_extension("wasm")
    } else {
        argument.to_owned()
    };
    let bytes = sprag_runtime::read_component(&file).map_err(|error| {
        Failure::usage(format!("cannot read the component {}: {error}", file.display()))
            .help("run `sprag build`, then pass the .wasm file or the handler's name")
    })?;
    Ok((HandlerName::new(file.file_stem().unwrap_or_default().to_string_lossy()), bytes))
}

fn select_endpoint<'c>(
    wanted: Option<&str>,
    handler: &HandlerName,
    config: &'c Config,
) -> Result<&'c Endpoint, Failure> {
    let mut endpoints = config.endpoints.iter();
    let found = match wanted {
        Some(name) => endpoints.find(|endpoint| endpoint.name.as_str() == name),
        None => endpoints.min_by_key(|endpoint| (!endpoint.handlers.contains(handler), !endpoint.handlers.is_empty())),
    };
    found.ok_or_else(|| {
        let names: Vec<_> = config.endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect();
        Failure::usage(format!(
            "there is no endpoint {:?}; use one of: {}",
            wanted.unwrap_or_default(),
            names.join(", ")
        ))
    })
}

fn message(args: &InvokeArgs) -> Result<Message, Failure> {
    let message = NewMessage {
        event_type: args.event_type.clone(),
        id: Some(args.id.clone()),
        session: args.session.clone(),
        correlation_id: args.correlation_id.clone(),
        reply_to: args.reply_to.clone(),
        ..args.message.to_message()?
    };
    let reply_to_session_id = args.reply_to_session.as_deref().map(Arc::from);
    Ok(Message { reply_to_session_id, ..message.into_message().map_err(Failure::usage)? })
}

fn run_input(args: &InvokeArgs, endpoint: &Endpoint, config: &Config) -> Result<RunInput, Failure> {
    let message = message(args)?;
    let decoded = format::decode(&message, &endpoint.formats);
    if let Some(reason) = decoded.malformed {
        return Err(Failure::usage(reason));
    }
    Ok(RunInput {
        endpoint: endpoint.name.clone(),
        source_entity: endpoint.source.clone(),
        source: args.id.clone(),
        dispatched_at: sprag_clock::now(),
        message_id: message.message_id.clone(),
        event_id: decoded.event_id.clone().unwrap_or_else(|| message.event_id(|| args.id.as_str().into())),
        event_type: decoded.event_types.first().cloned().unwrap_or_else(|| message.event_type()),
        session: message.session_id.clone(),
        enqueued_at: sprag_clock::now(),
        attempt: args.attempt,
        destinations: Arc::new(resources::PublishList::new(endpoint)),
        state: Arc::new(args.state.as_deref().map(state_file::read).transpose()?.unwrap_or_default()),
        max_body: resources::largest_body(endpoint, config),
        trace: decoded.trace.clone(),
        message: Arc::new(message),
        decoded: Arc::new(decoded),
        ..RunInput::default()
    })
}

fn load(file: &Path, bytes: &[u8], settings: HandlerConfig, config: &Config) -> Result<Sandbox, Failure> {
    // A small pool starts quickly and still shares its compiled code with the host.
    let cache_dir = Some(resources::cache_folder(config));
    let runtime = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 0, ..RuntimeConfig::default() })
        .map_err(|error| Failure::failed(error.to_string()).code("SPR0406"))?;
    let announce = |step| {
        if let Compile::Started { .. } = step {
            anstream::eprintln!("compiling {}", terminal::safe(&file.to_string_lossy()));
        }
    };
    runtime.load(bytes, settings, announce).and_then(|handler| Sandbox::new(&handler)).map_err(|error| {
        let exit =
            if matches!(error, LoadError::NotGranted { .. } | LoadError::TopLevel { .. } | LoadError::TimeZone(_)) {
                Exit::Configuration
            } else {
                Exit::Usage
            };
        Failure::new(exit, format!("cannot load {}: {error}", file.display())).code("SPR0405")
    })
}

/// The real clock and real randomness, with the network only on request.
struct LocalEnvironment {
    seed: [u8; 32],
    allow_http: bool,
    blocked_http: AtomicBool,
}

impl LocalEnvironment {
    fn new(allow_http: bool) -> Result<Self, Failure> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|error| Failure::failed(format!("cannot get random numbers: {error}")))?;
        Ok(Self { seed, allow_http, blocked_http: AtomicBool::new(false) })
    }
}

impl Environment for LocalEnvironment {
    fn now(&self) -> Duration {
        sprag_clock::since_epoch()
    }

    fn seed(&self) -> [u8; 32] {
        self.seed
    }

    fn http(&self, _: &HttpRequest) -> Result<HttpResponse, HttpError> {
        self.blocked_http.store(true, Relaxed);
        Err(HttpError::Unavailable)
    }

    fn uses_network(&self) -> bool {
        self.allow_http
    }
}

#[derive(Serialize)]
struct Invocation {
    #[serde(flatten)]
    effects: Effects,
    logs: Vec<LogLine>,
    truncated: bool,
}

impl Invocation {
    fn print(&self) -> Result<(), Failure> {
        // Continuation lines are indented, so that a handler's text cannot pass for a row.
        let row = |style: anstyle::Style, label: &str, text: &str| {
            output::line(&format!("{style}{label:<10}{style:#}{}", terminal::safe(text).replace('\n', "\n          ")))
        };
        self.logs.iter().try_for_each(|line| row(FAINT, line.level, &line.text))?;
        let result = &self.effects.result;
        let nothing = Effects { result: result.clone(), ..Effects::default() };
        for Difference { area, subject, after, .. } in diff(&nothing, &self.effects) {
            let value = after.filter(|value| !value.is_empty()).map(|value| format!(": {value}"));
            row(PLAIN, area, &(subject + &value.unwrap_or_default()))?;
        }
        if self.truncated {
            row(WAITING, "truncated", "the run was too large to record whole, so effects may be missing")?;
        }
        row(if result.status.is_failure() { BAD } else { GOOD }, "result", &result.to_string())
    }
}
