//! `sprag jobs`, and the progress of the commands that start a job.

use std::{
    io::IsTerminal as _,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use serde::de::DeserializeOwned;
use sprag_api::{
    Paged,
    args::parse_id,
    jobs::{FORGET, Job, JobFilter, JobQuery},
    outcomes::OutcomeState,
    view::{ActionCounts, Listing},
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    hostfile, terminal,
};
use sprag_clock::{Backoff, real::instant};

use crate::{
    args::PlainArgs,
    client::{Client, encode},
    output::{self, Cell, Column, cell, id_cell, optional_id_cell},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often progress is printed if the output is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a command follows a job that has no host or keeps failing.
const STALL_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
#[command(after_help = "\
Group actions, erasures and moves of workflows run as jobs. They continue after a restart, and are listed for 7 days.

Examples:
  sprag jobs
  sprag jobs 5b0e7c1a9d3f2468 --json")]
pub(crate) struct JobsArgs {
    /// Show only this job. With --json, this includes its result
    #[arg(value_name = "JOB", value_parser = parse_id::<String>, conflicts_with_all = ["endpoint", "after"])]
    id: Option<String>,
    #[command(flatten)]
    query: Paged<JobFilter>,
    #[command(flatten)]
    plain: PlainArgs,
}

const COLUMNS: &[Column<Job>] = &[
    ("job", |it| id_cell(&it.id)),
    ("kind", |it| cell(&it.kind)),
    ("endpoint", |it| optional_id_cell(it.endpoint.as_ref())),
    ("state", |it| cell(state(it))),
    ("progress", |it| Cell(progress(it), it.outcome.map(outcome_style).unwrap_or_default())),
    ("by", |it| id_cell(&it.by)),
    ("started", |it| output::time(it.created_at)),
];

pub(crate) fn jobs(args: &JobsArgs) -> Outcome {
    let client = Client::connect(&args.plain.host)?;
    let listing = match &args.id {
        Some(id) if args.plain.json => return output::json(&fetch(&client, id, true)?).map(|()| Exit::Done),
        Some(id) => Listing::whole(vec![fetch(&client, id, false)?]),
        None => client.fetch("jobs", &args.query)?,
    };
    output::listing(&listing, args.plain.json, "no jobs in the last 7 days", COLUMNS)?;
    for job in &listing.items {
        if let Some(error) = &job.error {
            terminal::warn(&format!("job {}: {}", terminal::id(&job.id), terminal::one_line(error)));
        }
    }
    Ok(Exit::Done)
}

fn fetch(client: &Client, id: &str, result: bool) -> Result<Job, Failure> {
    client.fetch(&format!("jobs/{}", encode(id)), &JobQuery { result })
}

fn progress(job: &Job) -> String {
    let unit = match job.kind.as_str() {
        FORGET => "sessions",
        kind if kind.ends_with("-group") => "events",
        _ => "workflows",
    };
    let total = job.total.map(|total| format!(" of {total}")).unwrap_or_default();
    let actions = job.actions.map(|counts| format!(": {}", describe_actions(counts, job.refused)));
    format!("{}{total} {unit}{}", job.done, actions.unwrap_or_default())
}

/// Such as `78 completed, 2 failed again`.
pub(crate) fn describe_actions(ActionCounts { open, applied, conflict, failed }: ActionCounts, refused: u64) -> String {
    // While actions are open, the host may not have counted the failed ones among the applied ones.
    let succeeded = if open > 0 && failed == 0 { "applied" } else { "completed" };
    let counts = [
        (applied - failed, succeeded),
        (failed, "failed again"),
        (conflict + refused, "refused"),
        (open, "still open"),
    ];
    let parts = counts.iter().filter(|(count, _)| *count > 0).map(|(count, word)| format!("{count} {word}"));
    Vec::from_iter(parts).join(", ")
}

/// A job is not shown as completed unless its actions have succeeded.
fn state(job: &Job) -> &str {
    match job.outcome.filter(|_| job.state == "completed") {
        Some(OutcomeState::Open) => "still open",
        Some(OutcomeState::Failed) => "failed again",
        Some(OutcomeState::Refused) => "refused",
        Some(OutcomeState::Completed) | None => &job.state,
    }
}

fn outcome_style(outcome: OutcomeState) -> anstyle::Style {
    match outcome {
        OutcomeState::Completed => terminal::GOOD,
        OutcomeState::Open => terminal::WAITING,
        OutcomeState::Failed | OutcomeState::Refused => terminal::BAD,
    }
}

/// Names the job of one request, and prints its progress.
pub(crate) struct JobFollower<'a> {
    client: &'a Client,
    id: String,
    printed: String,
    next_print: Instant,
}

impl<'a> JobFollower<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        Self { client, id: hostfile::random_hex(8), printed: String::new(), next_print: instant() + POLL_INTERVAL }
    }

    /// Calls `send` with the path and the job's name. If the request fails but its job goes on, as after a proxy's
    /// timeout, this returns the job's result.
    pub(crate) fn request<T: DeserializeOwned>(
        &mut self,
        path: &str,
        send: impl FnOnce(&str) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let path = format!("{path}?job={}", self.id);
        let response = thread::scope(|scope| {
            let (_in_flight, responded) = mpsc::channel::<()>();
            let follower = &mut *self;
            scope.spawn(move || {
                while responded.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    // The job may not exist yet, and the request reports any other problem.
                    if let Ok(job) = fetch(follower.client, &follower.id, false) {
                        follower.print(&job);
                    }
                }
            });
            send(&path)
        });
        match response {
            // SPR0303 is a response that is not from a host.
            Err(failure) if failure.exit == Exit::TryAgain || failure.code.as_deref() == Some("SPR0303") => {
                self.await_result(failure)
            }
            response => response,
        }
    }

    /// The counts when no action is open, or at the deadline.
    pub(crate) fn await_actions(&mut self, deadline: Instant) -> Result<ActionCounts, Failure> {
        let mut backoff = Backoff::new(Duration::from_millis(20), POLL_INTERVAL);
        loop {
            let left = deadline.saturating_duration_since(instant());
            // With the result, the host counts failed resubmissions even while others are open.
            let job = fetch(self.client, &self.id, left.is_zero()).map_err(|failure| failure.help(self.advice()))?;
            let uncounted = || Failure::failed(format!("the host cannot count the actions of job {}", self.id));
            let counts = job.actions.ok_or_else(uncounted)?;
            if counts.open == 0 || left.is_zero() {
                return Ok(counts);
            }
            self.print(&job);
            thread::park_timeout(backoff.next_delay().min(left));
        }
    }

    fn advice(&self) -> String {
        format!("the work continues while a host runs; follow it with `sprag jobs {}`", self.id)
    }

    /// Returns the request's `failure` unless the job completes.
    fn await_result<T: DeserializeOwned>(&mut self, failure: Failure) -> Result<T, Failure> {
        let mut is_stored = !self.printed.is_empty();
        let mut deadline = instant() + STALL_TIME;
        while let Ok(job) = fetch(self.client, &self.id, true) {
            is_stored = true;
            if let Some(result) = job.result {
                let unreadable = |error| Failure::failed(format!("cannot read the result of job {}: {error}", job.id));
                return serde_json::from_value(result).map_err(unreadable);
            }
            if job.ended_at.is_some() {
                return Err(failure.help(format!("the job has failed; see `sprag jobs {}`", self.id)));
            }
            if job.state == "running" && job.error.is_none() {
                deadline = instant() + STALL_TIME;
            } else if instant() >= deadline {
                let cause = job.error.as_deref().unwrap_or("no host is running it");
                return Err(Failure::new(Exit::TryAgain, format!("the job is waiting: {cause}")).help(self.advice()));
            }
            self.print(&job);
            thread::park_timeout(POLL_INTERVAL);
        }
        if is_stored {
            return Err(failure.help(self.advice()));
        }
        // SPR0301 is a failed connection. The host may have stored the job before it stopped.
        if failure.code.as_deref() == Some("SPR0301") {
            let hint = format!("if the request arrived, {}", self.advice());
            let help: Vec<_> = failure.help.iter().cloned().chain([hint]).collect();
            return Err(failure.help(help.join("; ")));
        }
        Err(failure)
    }

    fn print(&mut self, job: &Job) {
        let line = progress(job);
        if line == self.printed || instant() < self.next_print {
            return;
        }
        anstream::eprintln!("job {}: {line}", self.id);
        self.printed = line;
        self.next_print = instant() + if std::io::stderr().is_terminal() { POLL_INTERVAL } else { LOG_INTERVAL };
    }
}
