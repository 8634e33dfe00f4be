//! `sprag check --live`: runs test messages through the configured brokers and databases.
//!
//! Each distinct combination of source and stores gets a [`Sandbox`] with a random name. A real worker serves it, with
//! a built-in handler in place of the user's components.

mod probe;
mod sandbox;
mod scenario;

use std::io::{self, Write as _};

use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

use self::{sandbox::Sandbox, scenario::Scenario};
use crate::{
    config::{Config, Endpoint},
    failure::Failure,
    host::log,
    output::{self, BAD, GOOD, WAITING},
};

type StepError = Box<dyn std::error::Error + Send + Sync>;

/// The result of one step for one endpoint.
pub(crate) struct StepResult {
    /// `ok`, `skipped` or `error`.
    pub level: &'static str,
    pub step: &'static str,
    pub text: String,
}

/// Returns every step's result. With `print`, each is also printed as soon as it is known.
pub(crate) fn run(config: &Config, print: bool) -> Result<Vec<StepResult>, Failure> {
    if config.endpoints.is_empty() {
        return Err(Failure::usage("--live checks the sources and stores of endpoints, and there is no [[endpoint]]"));
    }
    // The worker retries most errors, so its warnings are what explains a step that times out.
    let warnings = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_target(false).with_ansi(false);
    _ = warnings.fmt_fields(log::human_fields()).with_writer(io::stderr).try_init();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start threads: {error}")))?;
    let results = runtime.block_on(check_endpoints(config, print));
    runtime.shutdown_background();
    results.map_err(|error| Failure::failed(format!("cannot start the live check: {error}")))
}

async fn check_endpoints(config: &Config, print: bool) -> io::Result<Vec<StepResult>> {
    let interrupts = Interrupts::listen()?;
    let mut results = Vec::new();
    for group in group_by_services(&config.endpoints) {
        let names: Vec<_> = group.iter().map(|endpoint| endpoint.name.as_str()).collect();
        let mut report = Report { subject: format!("endpoint {}", names.join(", ")), print, results: &mut results };
        if interrupts.has_any() {
            report.print(&format!("{}: not checked", output::safe(&report.subject)));
            report.add("error", "setup", "interrupted");
            continue;
        }
        let mut sandbox = Sandbox::new(config, group[0])?;
        let name = sandbox.endpoint().name.clone();
        report.print(&format!("{}: live check as {name}", output::safe(&report.subject)));
        tokio::select! {
            () = check(&mut sandbox, &mut report, &interrupts) => {}
            () = interrupts.wait_for(2) => {
                report.add("error", "cleanup", &format!("interrupted; delete the entities and schemas named {name}*"));
            }
        }
    }
    Ok(results)
}

async fn check(sandbox: &mut Sandbox, report: &mut Report<'_>, interrupts: &Interrupts) {
    // Setup is not interrupted: a cancelled request could still create its entity after the cleanup.
    let started = async { Scenario::start(sandbox.create().await?, sandbox).await }.await;
    match started {
        Ok(scenario) => {
            report.add("ok", "setup", &format!("created {}", sandbox.describe()));
            scenario.run(report, interrupts).await;
        }
        Err(error) => report.add("error", "setup", &error.to_string()),
    }
    match sandbox.remove().await.as_slice() {
        [] => report.add("ok", "cleanup", "nothing was left behind"),
        leftovers => leftovers.iter().for_each(|leftover| report.add("error", "cleanup", leftover)),
    }
}

/// Endpoints that use the same services in the same way share one check.
fn group_by_services(endpoints: &[Endpoint]) -> Vec<Vec<&Endpoint>> {
    let services = |endpoint: &Endpoint| {
        let source = endpoint
            .remote
            .clone()
            .map(|remote| (remote.transport, remote.topology, remote.subscription.is_some(), remote.requires_session));
        (source, endpoint.store.clone(), endpoint.inbox.clone().map(|inbox| (inbox.store, inbox.mode)))
    };
    let mut groups: Vec<Vec<&Endpoint>> = Vec::new();
    for endpoint in endpoints {
        match groups.iter_mut().find(|group| services(group[0]) == services(endpoint)) {
            Some(group) => group.push(endpoint),
            None => groups.push(vec![endpoint]),
        }
    }
    groups
}

struct Report<'a> {
    subject: String,
    print: bool,
    results: &'a mut Vec<StepResult>,
}

impl Report<'_> {
    fn add(&mut self, level: &'static str, step: &'static str, text: &str) {
        let style = match level {
            "ok" => GOOD,
            "error" => BAD,
            _ => WAITING,
        };
        self.print(&format!("  {style}{level:7}{style:#} {step:9} {}", output::safe(text)));
        self.results.push(StepResult { level, step, text: format!("{}: {text}", self.subject) });
    }

    fn print(&self, line: &str) {
        if self.print {
            // A closed pipe or terminal must not prevent the cleanup.
            _ = writeln!(anstream::stdout(), "{line}");
        }
    }
}

/// Counts requests to stop. The first starts the cleanup and the second abandons it.
struct Interrupts(watch::Sender<u32>);

impl Interrupts {
    fn listen() -> io::Result<Self> {
        let count = watch::Sender::new(0);
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
            let (mut signals, count) = (signal(kind)?, count.clone());
            tokio::spawn(async move {
                while signals.recv().await.is_some() {
                    count.send_modify(|count| *count += 1);
                    // A closing terminal and `timeout` signal both the process and its group, so only Ctrl-C repeats.
                    if kind != SignalKind::interrupt() {
                        break;
                    }
                }
            });
        }
        Ok(Self(count))
    }

    fn has_any(&self) -> bool {
        *self.0.borrow() > 0
    }

    async fn wait_for(&self, count: u32) {
        self.0.subscribe().wait_for(|seen| *seen >= count).await.expect("this value holds the sender");
    }
}
