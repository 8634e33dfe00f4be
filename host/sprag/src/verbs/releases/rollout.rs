//! Waits for the hosts to apply a saved change.

use std::time::Duration;

use sprag_api::releases::{HandlerHistory, HostVersion, ReleasedHandler, VersionState};
use sprag_assembly::{
    failure::{Exit, Failure},
    terminal,
};

use super::{
    format::{inline, state_name},
    history,
};
use crate::{client::Client, output};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, PartialEq)]
enum RolloutProgress {
    Waiting(String),
    Done(String),
    Failed(String),
}

/// Prints the hosts that have switched, unless `is_quiet`. The failure covers every handler with a problem.
#[expect(clippy::disallowed_methods, reason = "the interval of a bounded poll")]
pub(super) fn wait(
    client: &Client,
    handlers: &[ReleasedHandler],
    timeout: Duration,
    is_quiet: bool,
) -> Result<(), Failure> {
    let started = sprag_clock::real::instant();
    let mut problems = Vec::new();
    let mut commands = Vec::new();
    let mut exit = Exit::TryAgain;
    for handler in handlers {
        let name = terminal::id(handler.name.as_str());
        let progress = loop {
            let history = history::fetch(client, handler.name.as_str()).map_err(|failure| Failure {
                text: format!("the change is saved, but its progress is unknown: {}", failure.text),
                ..failure
            })?;
            match assess(handler, &history) {
                RolloutProgress::Waiting(_) if started.elapsed() < timeout => std::thread::sleep(POLL_INTERVAL),
                progress => break progress,
            }
        };
        let problem = match progress {
            RolloutProgress::Done(_) if is_quiet => continue,
            RolloutProgress::Done(text) => {
                output::line(&format!("{name}: {text}"))?;
                continue;
            }
            RolloutProgress::Waiting(text) => format!("the change is saved, but the wait for {text} timed out"),
            RolloutProgress::Failed(text) => {
                exit = Exit::Failed;
                text
            }
        };
        problems.push(format!("{name}: {problem}"));
        commands.push(format!("`sprag handlers history {name}`"));
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::new(exit, problems.join("\n")).help(format!("see {}", commands.join(" and "))))
}

fn assess(change: &ReleasedHandler, history: &HandlerHistory) -> RolloutProgress {
    let number = change.version;
    match history.versions.iter().find(|version| version.number == number) {
        Some(version) if version.state == change.state => {}
        Some(version) => {
            let cause = version.withdrawn_because.as_deref().unwrap_or("a later change replaced this one");
            return RolloutProgress::Failed(format!(
                "version {number} is now {}: {}",
                state_name(version.state),
                inline(cause)
            ));
        }
        None => return RolloutProgress::Failed(format!("version {number} is no longer in the history")),
    }
    let (current, behind): (Vec<_>, Vec<_>) = history.hosts.iter().partition(|host| host.is_current);
    let describe_error =
        |host: &&HostVersion| Some(format!("\n  {}: {}", inline(&host.host), inline(host.error.as_ref()?)));
    let errors: String = current.iter().filter_map(describe_error).collect();
    if !errors.is_empty() {
        return RolloutProgress::Failed(format!("the change is saved, but these hosts cannot apply it:{errors}"));
    }
    let list = |hosts: &[&HostVersion]| Vec::from_iter(hosts.iter().map(|host| inline(&host.host))).join(", ");
    if !behind.is_empty() {
        return RolloutProgress::Waiting(format!(
            "{} of {} hosts ({})",
            behind.len(),
            history.hosts.len(),
            list(&behind)
        ));
    }
    if current.is_empty() {
        return RolloutProgress::Done("no running host has an endpoint for this handler".to_owned());
    }
    let hosts = list(&current);
    match history.trial.as_ref().filter(|trial| trial.version == number) {
        Some(trial) if trial.state == VersionState::Shadow => RolloutProgress::Done(format!(
            "version {number} shadows up to {} of the messages on {hosts}",
            trial.percent
        )),
        Some(trial) if trial.is_active => {
            RolloutProgress::Done(format!("version {number} serves {} of the sessions on {hosts}", trial.percent))
        }
        Some(_) => RolloutProgress::Waiting("the canary to become active".to_owned()),
        None => RolloutProgress::Done(format!("version {number} serves on {hosts}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn assess_canary(state: &str, is_active: bool, second_host: Value) -> RolloutProgress {
        let change = json!({"name": "pay", "version": 2, "digest": "d", "state": "canary", "before": 1});
        let at = "2027-01-01T00:00:00Z";
        let counts = json!({"runs": 0, "failures": 0});
        let history = json!({
            "name": "pay",
            "versions": [{
                "number": 2, "digest": "d", "size": 1, "at": at, "state": state, "runs": 0, "failures": 0,
                "withdrawn_because": (state == "withdrawn").then_some("it fails"),
            }],
            "trial": {
                "version": 2, "state": "canary", "percent": 10, "started_at": at, "is_active": is_active,
                "live": counts, "candidate": counts,
            },
            "hosts": [{"host": "a:1", "is_current": true}, second_host],
        });
        assess(&from_value(change).expect("a change"), &from_value(history).expect("a history"))
    }

    #[test]
    fn a_canary_is_done_when_all_hosts_have_it_and_it_is_active() {
        let host =
            |is_current: bool, error: Option<&str>| json!({"host": "b:2", "is_current": is_current, "error": error});
        let waiting = |text: &str| RolloutProgress::Waiting(text.to_owned());
        // The error of a host that is behind belongs to an earlier change.
        assert_eq!(assess_canary("canary", false, host(false, Some("old"))), waiting("1 of 2 hosts (b:2)"));
        assert_eq!(assess_canary("canary", false, host(true, None)), waiting("the canary to become active"));
        assert_eq!(
            assess_canary("canary", true, host(true, None)),
            RolloutProgress::Done("version 2 serves 10% of the sessions on a:1, b:2".to_owned())
        );
        let refused = assess_canary("canary", false, host(true, Some("no grant")));
        assert!(matches!(&refused, RolloutProgress::Failed(text) if text.ends_with("b:2: no grant")), "{refused:?}");
        assert_eq!(
            assess_canary("withdrawn", true, host(true, None)),
            RolloutProgress::Failed("version 2 is now withdrawn: it fails".to_owned())
        );
    }
}
