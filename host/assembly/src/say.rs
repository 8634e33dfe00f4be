//! What a host tells: lines for a person in `dev`, the log in `run`.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use sprag_config::{Endpoint, show_duration};
use sprag_core::{circuit::State, outcome::Outcome};
use sprag_gateway::access::Access;
use sprag_runtime::{Mode, Registry, watch::HandlerEvent};
use sprag_worker::signal::{Attention, Signal, SignalKind, Signals};
use tokio::{sync::broadcast::error::RecvError, task::JoinHandle};

use crate::{
    network::Reached,
    plan::{Plan, Show},
    terminal::{self, BAD, FAINT, GOOD, WAITING, one_line},
};

/// Ends the following when it is dropped.
pub(crate) struct Following {
    lines: JoinHandle<()>,
    /// For a log that has a line for every delivery.
    _attention: Option<Attention>,
}

impl Drop for Following {
    fn drop(&mut self) {
        self.lines.abort();
    }
}

/// Writes a line, or a log entry, for what happens to messages.
pub(crate) fn follow(signals: &Signals, show: Option<Show>) -> Option<Following> {
    if show.is_some_and(|show| !show.messages) {
        return None;
    }
    let _attention = (show.is_none() && tracing::enabled!(tracing::Level::DEBUG)).then(|| signals.attention());
    let mut signals = signals.subscribe();
    let lines = tokio::spawn(async move {
        loop {
            match signals.recv().await {
                Ok(signal) if show.is_some() => line(&signal).iter().for_each(|line| anstream::println!("{line}")),
                Ok(signal) => log(&signal),
                Err(RecvError::Lagged(missed)) if show.is_some() => {
                    anstream::println!("{FAINT}… {missed} lines omitted{FAINT:#}")
                }
                Err(RecvError::Lagged(missed)) => tracing::debug!(missed, "lifecycle signals omitted from the log"),
                Err(RecvError::Closed) => break,
            }
        }
    });
    Some(Following { lines, _attention })
}

/// None for what another line says already.
fn line(signal: &Signal) -> Option<String> {
    let took = signal.took.map(|took| format!(" {FAINT}{}{FAINT:#}", short(took))).unwrap_or_default();
    let session =
        signal.session.as_ref().map_or_else(String::new, |session| format!(" {}", terminal::id(session.as_str())));
    let handler = signal.handler.as_ref().map_or_else(String::new, |handler| format!(" {FAINT}by{FAINT:#} {handler}"));
    let run = if signal.attempt > 1 { format!(" run {}", signal.attempt) } else { String::new() };
    let (word, style, rest) = match &signal.kind {
        SignalKind::Outcome { outcome, reason, error, retry_in, .. } => {
            let why = match (error, reason) {
                // Not shortened: the cause of a panic comes after its location.
                (Some(error), _) => {
                    format!(" {}: {}", one_line(&error.kind), error.summary().replace(terminal::is_control, " "))
                }
                (None, Some(reason)) => format!(" {}", one_line(reason)),
                (None, None) => String::new(),
            };
            let next =
                retry_in.map(|delay| format!(" {WAITING}retry in {}{WAITING:#}", short(delay))).unwrap_or_default();
            let word = if *outcome == Outcome::Deferred { "parked" } else { outcome.name() };
            (word, terminal::of_outcome(*outcome), format!("{why}{next}"))
        }
        SignalKind::DuplicateDetected => ("duplicate", FAINT, String::new()),
        SignalKind::PutBack { text, pause } => {
            ("released", WAITING, format!(" {}; retry in {}", one_line(text), short(*pause)))
        }
        SignalKind::CircuitChanged { to, reason, .. } => {
            let style = if *to == State::Closed { GOOD } else { BAD };
            let reason = one_line(reason);
            return Some(format!("{style}{:<13}{style:#} {} is {}: {reason}", "circuit", signal.endpoint, to.name()));
        }
        // What became of the message says these; a handler's file has a line by itself.
        SignalKind::Received | SignalKind::SessionBlocked { .. } | SignalKind::HandlerReloaded { .. } => return None,
    };
    let event = terminal::id(signal.event_id.as_str());
    let event_type = one_line(signal.event_type.as_str());
    Some(format!(
        "{style}{word:<13}{style:#} {}{session} {event} {FAINT}{event_type}{FAINT:#}{handler}{run}{took}{rest}",
        signal.endpoint
    ))
}

fn log(signal: &Signal) {
    let Signal { endpoint, event_id, event_type, attempt, .. } = signal;
    let session = signal.session.as_ref().map(AsRef::<str>::as_ref);
    let handler = signal.handler.as_ref().map(AsRef::<str>::as_ref);
    match &signal.kind {
        SignalKind::Outcome { outcome, error: Some(error), .. } => {
            tracing::warn!(%endpoint, session, event = %event_id, r#type = %event_type, handler, attempt, outcome = outcome.name(), kind = error.kind, error = error.text, "event");
        }
        SignalKind::Outcome { outcome: outcome @ Outcome::Unsupported, reason, .. } => {
            tracing::warn!(%endpoint, session, event = %event_id, r#type = %event_type, attempt, outcome = outcome.name(), reason, "event");
        }
        SignalKind::Outcome { outcome, reason, .. } => {
            tracing::info!(%endpoint, session, event = %event_id, r#type = %event_type, handler, attempt, outcome = outcome.name(), reason, "event");
        }
        SignalKind::Received => {
            tracing::debug!(%endpoint, session, event = %event_id, r#type = %event_type, "received")
        }
        SignalKind::SessionBlocked { by, retry_in, .. } => {
            let retry_in_ms = retry_in.map(|delay| delay.as_millis() as u64);
            tracing::warn!(%endpoint, session, event = %event_id, by = by.name(), retry_in_ms, "session blocked")
        }
        SignalKind::DuplicateDetected => {
            tracing::info!(%endpoint, session, event = %event_id, r#type = %event_type, "duplicate detected")
        }
        SignalKind::PutBack { text, pause } => {
            tracing::warn!(%endpoint, session, event = %event_id, ?pause, "released for redelivery: {text}")
        }
        SignalKind::CircuitChanged { from, to, reason } => {
            tracing::warn!(%endpoint, from = from.name(), to = to.name(), reason, "circuit changed")
        }
        SignalKind::HandlerReloaded { digest, before } => {
            let before = before.map(|before| before.short());
            tracing::info!(handler, digest = digest.short(), before, "handler reloaded")
        }
    }
}

fn short(time: Duration) -> String {
    match time {
        time if time < Duration::from_millis(1) => format!("{} µs", time.as_micros()),
        time if time < Duration::from_secs(10) => format!("{:.1} ms", time.as_secs_f64() * 1_000.0),
        time => show_duration(Duration::from_secs(time.as_secs())),
    }
}

/// One line for what happened to a handler's file.
pub(crate) fn handler(event: &HandlerEvent) {
    match event {
        HandlerEvent::Compiling { name, bytes } => {
            anstream::println!(
                "{WAITING}compiling{WAITING:#}     {name} ({})",
                bytesize::ByteSize(*bytes as u64).display().iec()
            );
        }
        HandlerEvent::Loaded { name, digest, took, cached } => {
            anstream::println!(
                "{GOOD}loaded{GOOD:#}        {name} {} in {}{}",
                digest.short(),
                short(*took),
                if *cached { ", cached" } else { "" }
            );
        }
        HandlerEvent::Replaced { name, before, digest, took, .. } => {
            anstream::println!(
                "{GOOD}reloaded{GOOD:#}      {name} {} (was {}) in {}",
                digest.short(),
                before.short(),
                short(*took)
            );
        }
        HandlerEvent::Refused { name, error, serving } => {
            let rest = if *serving { "; the previous version keeps serving" } else { "" };
            anstream::println!(
                "{BAD}refused{BAD:#}       {name}.wasm: {}{rest} [SPR0405]",
                terminal::safe(&error.to_string())
            );
        }
        HandlerEvent::Removed { name } => {
            anstream::println!("{WAITING}removed{WAITING:#}       {name}")
        }
        HandlerEvent::Retired { name } => anstream::println!("{FAINT}retired{FAINT:#}       {name}"),
        HandlerEvent::PollingOnly { why } => {
            anstream::eprintln!("file notifications are unavailable, so handlers are polled once a second: {why}")
        }
        HandlerEvent::FolderUnreadable { why } => {
            anstream::eprintln!("{BAD}cannot read the handlers directory:{BAD:#} {why}")
        }
        HandlerEvent::Unchanged { .. } | HandlerEvent::FirstPass { .. } => {}
    }
}

/// Prints the host's addresses and endpoints.
pub(crate) fn ready(plan: &Plan, address: SocketAddr, link: &str, reached: &Reached, mode: &Mode, took: Duration) {
    if plan.show.is_none() {
        let shown = |address: Option<SocketAddr>| address.map(|address| address.to_string());
        tracing::info!(%address, applications = shown(reached.applications), amqp = shown(reached.amqp), amqps = shown(reached.tls), administration = shown(reached.administration), data = %plan.config.host.data.display(), instances = %mode, took_ms = took.as_millis() as u64, "host ready");
        return;
    }
    anstream::eprintln!("{GOOD}ready{GOOD:#} in {}", short(took));
    anstream::eprintln!("  console    {link} (one-time sign-in link)");
    anstream::eprintln!("  API        http://{address} (token in {}/.sprag/host.json)", plan.folder.display());
    if let Some(applications) = reached.applications {
        anstream::eprintln!("  apps       http://{applications} (sends, calls, queries and incoming webhooks)");
    }
    if let Some(name) = &plan.config.host.engine {
        anstream::eprintln!("  engine     PostgreSQL ([store.{name}])");
    }
    if let Some(amqp) = reached.amqp {
        let key = if reached.emulator { Access::EMULATOR_KEY } else { "<key>" };
        anstream::eprintln!(
            "  AMQP       Endpoint=sb://{amqp};SharedAccessKeyName={};SharedAccessKey={key};UseDevelopmentEmulator=true;",
            Access::EMULATOR_NAME
        );
    }
    if let Some(tls) = reached.tls {
        anstream::eprintln!("  AMQP, TLS  {tls}");
    }
    if let Some(administration) = reached.administration {
        // Beyond this machine there is nothing else.
        let scheme = if administration.ip().is_loopback() { "http" } else { "https" };
        anstream::eprintln!("  admin API  {scheme}://{administration} (for Service Bus administration clients)");
    }
    anstream::eprintln!(
        "  handlers   {}{}",
        plan.config.host.handlers.display(),
        if plan.watch { ", watched" } else { "" }
    );
    for endpoint in &plan.config.endpoints {
        anstream::eprintln!("  endpoint   {} (receives from {})", endpoint.name, endpoint.source);
    }
    if plan.config.endpoints.is_empty() {
        anstream::eprintln!("  endpoint   {WAITING}none: add an [[endpoint]] to sprag.toml to run handlers{WAITING:#}");
    }
    for warning in plan.config.warnings() {
        tracing::debug!("{warning}");
    }
}

/// Reports each endpoint when its handlers have loaded, with a command that sends it a message.
pub(crate) async fn suggest_send(plan: Plan, registry: Arc<Registry>) {
    let mut changes = registry.changes();
    let mut waiting: Vec<_> = plan.config.endpoints.iter().collect();
    if waiting.iter().any(|endpoint| registry.ready(&endpoint.name).is_err()) {
        anstream::eprintln!("{WAITING}waiting{WAITING:#}       for handlers to load; messages stay queued until then");
    }
    loop {
        waiting.retain(|endpoint| {
            let is_ready = registry.ready(&endpoint.name).is_ok();
            if is_ready {
                let line = format!("{}; try: {}\n", endpoint.name, send_command(&plan, endpoint, &registry));
                anstream::eprint!("{GOOD}serving{GOOD:#}       {line}");
            }
            !is_ready
        });
        if waiting.is_empty() || changes.changed().await.is_err() {
            return;
        }
    }
}

fn send_command(plan: &Plan, endpoint: &Endpoint, registry: &Registry) -> String {
    let handlers = registry.handlers();
    let own = handlers.iter().filter(|it| endpoint.handlers.is_empty() || endpoint.handlers.contains(it.name()));
    let mut types = own.flat_map(|handler| &handler.info().event_types).map(|name| name.as_str());
    let event_type = types.find(|name| *name != "*").unwrap_or("Greeting");
    // Only the body that the project templates expect is known.
    let body = if event_type == "Greeting" { r#"{"name": "world"}"# } else { "{}" };
    let entity = terminal::id(endpoint.source.as_str().split('/').next().unwrap_or_default());
    let session = if plan.config.has_sessions(endpoint) { " --session test" } else { "" };
    let command = format!("sprag send {entity}{session} --type {} --body '{body}' --wait", terminal::id(event_type));
    match &*plan.folder.to_string_lossy() {
        "." => command,
        directory => format!("{command} --dir {}", terminal::id(directory)),
    }
}

pub(crate) fn stopping(plan: &Plan) {
    let grace = show_duration(plan.config.host.shutdown_grace);
    if plan.show.is_some() {
        anstream::eprintln!("stopping; running handlers have {grace} to finish (press Ctrl-C again to exit now)");
    } else {
        tracing::info!(grace, "stopping");
    }
}

pub(crate) fn stopped(plan: &Plan) {
    if plan.show.is_some() {
        anstream::eprintln!("stopped");
    } else {
        tracing::info!("stopped");
    }
}
