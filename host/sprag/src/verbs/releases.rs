//! `sprag deploy`, `sprag rollback` and `sprag promote`.

mod bundle;
pub(super) mod format;
pub(super) mod history;
mod rollout;
pub(super) mod shadow;

use std::{path::PathBuf, time::Duration};

use clap::{Args, builder::NonEmptyStringValueParser};
use serde::Serialize;
use serde_json::json;
use sprag_api::releases::{
    Deploy, Promote, Released, ReleasedHandler, Rollback, UnfitWorkflow, VersionState, WorkflowFit,
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    migrations, terminal,
};
use sprag_config::{self as config, Config};

use self::{
    bundle::Bundle,
    format::{inline, state_name},
};
use super::list::short;
use crate::{
    args::PlainArgs,
    client::{Client, encode, set_fields, with_query},
    output,
};

#[derive(Debug, Args)]
#[command(after_help = "\
Requires the deployer or owner role. Exits with 2 if a component is invalid, with 1 if another check refuses the
deployment or a host cannot load it, and with 75 if it is saved but a host has not switched in time.

Examples:
  sprag build --out dist
  sprag deploy dist --label v1.4
  sprag deploy dist/payments.wasm --shadow
  sprag deploy dist/payments.wasm --canary 10%")]
pub(crate) struct DeployArgs {
    /// Components, or directories of .wasm files. All are deployed, or none
    #[arg(required = true, value_name = "FILE|DIRECTORY")]
    paths: Vec<PathBuf>,
    /// Handler name, for a single component [default: the file's name without its extension]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    #[command(flatten)]
    request: Deploy,
    /// Configuration whose migrations must have been applied [default: the nearest sprag.toml, if any]
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// A change to one handler's stored versions.
#[derive(Debug, Args)]
pub(crate) struct SwitchArgs<R: Args> {
    /// The handler's name, as `sprag handlers` lists it
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    request: R,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
struct WaitArgs {
    /// Return when the change is saved, without waiting for the hosts to switch
    #[arg(long)]
    no_wait: bool,
    /// How long to wait for all hosts to compile and switch
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = config::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn deploy(args: &DeployArgs) -> Outcome {
    #[derive(Serialize)]
    struct Query {
        handlers: String,
        sizes: String,
        #[serde(flatten)]
        request: Deploy,
    }
    let Bundle { names, sizes, bytes } = Bundle::read(&args.paths, args.name.as_deref())?;
    let query = Query {
        handlers: names.join(","),
        sizes: Vec::from_iter(sizes.iter().map(usize::to_string)).join(","),
        request: Deploy { migrations: needed_migrations(args)?, ..args.request.clone() },
    };
    let client = Client::connect(&args.wait.plain.host)?;
    if !args.wait.plain.json {
        let size = bytesize::ByteSize(bytes.len() as u64).display().iec();
        anstream::eprintln!("uploading and compiling {} ({size})", inline(&names.join(", ")));
    }
    let released = client.upload(&with_query("deployments", &query), "application/octet-stream", &bytes)?;
    finish(&client, &released, &args.wait, suggest_next)
}

/// Reads the configuration without its secrets, which a CI job does not have.
fn needed_migrations(args: &DeployArgs) -> Result<Option<String>, Failure> {
    let directory = &args.wait.plain.host.dir;
    let directory = directory
        .canonicalize()
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", directory.display())))?;
    let nearest = || directory.ancestors().map(|parent| parent.join(config::FILE)).find(|file| file.is_file());
    match args.config.clone().or_else(nearest) {
        Some(file) => migrations::needed(&Config::load_offline(&file)?),
        None => Ok(None),
    }
}

pub(crate) fn rollback(args: &SwitchArgs<Rollback>) -> Outcome {
    // Suggesting another rollback would lead back to the version that has just been rejected.
    switch(args, "rollback", |_| None)
}

pub(crate) fn promote(args: &SwitchArgs<Promote>) -> Outcome {
    switch(args, "promote", suggest_next)
}

type Suggest = fn(&ReleasedHandler) -> Option<String>;

fn switch<R: Args + Serialize>(args: &SwitchArgs<R>, action: &str, suggest: Suggest) -> Outcome {
    let client = Client::connect(&args.wait.plain.host)?;
    let path = format!("handlers/{}/{action}", encode(&args.name));
    // An upload has no time limit, and the host may have to compile the version to check it.
    let body = json!(set_fields(&args.request)).to_string();
    let released = client.upload(&path, "application/json", body.as_bytes())?;
    finish(&client, &released, &args.wait, suggest)
}

/// Prints a saved change and waits for the hosts to apply it.
fn finish(client: &Client, released: &Released, args: &WaitArgs, suggest: Suggest) -> Outcome {
    output::unaudited(released.audit_error.as_deref());
    for warning in &released.warnings {
        terminal::warn(warning);
    }
    let changes = Vec::from_iter(released.handlers.iter().map(describe_change));
    output::result(args.plain.json, released, &changes.join("\n"))?;
    if !args.no_wait {
        rollout::wait(client, &released.handlers, args.timeout, args.plain.json)?;
    }
    for suggestion in released.handlers.iter().filter(|_| !args.plain.json).filter_map(suggest) {
        anstream::eprintln!("{suggestion}");
    }
    Ok(Exit::Done)
}

fn describe_change(handler: &ReleasedHandler) -> String {
    let ReleasedHandler { name, version, digest, state, before, withdrawn, workflows } = handler;
    let change = match (state, before) {
        (VersionState::Live, Some(before)) if before != version => format!("replaces version {before}"),
        (VersionState::Live, Some(_)) => "stays live".to_owned(),
        (VersionState::Live, None) => "is live".to_owned(),
        (_, Some(before)) => format!("is on trial as a {}; version {before} stays live", state_name(*state)),
        (_, None) => format!("is on trial as a {}", state_name(*state)),
    };
    let ended = withdrawn.map(|number| format!("; version {number} is withdrawn")).unwrap_or_default();
    let workflows = workflows.as_ref().map(|fit| describe_fit(fit, *state)).unwrap_or_default();
    format!("{}: version {version} ({}) {change}{ended}{workflows}", terminal::id(name.as_str()), short(Some(digest)))
}

/// Indented lines that follow the handler's own.
fn describe_fit(workflows: &WorkflowFit, state: VersionState) -> String {
    let WorkflowFit { fit, unfit, unchecked, first_unfit } = workflows;
    let mut text = match state {
        VersionState::Live => format!("\n  running workflows: {fit} move to this version, {unfit} stay on their own"),
        _ => format!("\n  running workflows: {fit} fit this version, {unfit} do not"),
    };
    if *unchecked > 0 {
        text += &format!(", {unchecked} are replayed later");
    }
    if let Some(UnfitWorkflow { session, event_type, difference, .. }) = first_unfit {
        text += &format!("\n  first difference, in {event_type} of session {:?}: {difference}", session.as_str());
    }
    text
}

fn suggest_next(handler: &ReleasedHandler) -> Option<String> {
    let name = terminal::id(handler.name.as_str());
    // Without `--to`, a rollback after an automatic withdrawal would replace the live version.
    let to = handler.before.map(|live| format!(" --to {live}")).unwrap_or_default();
    let decide = format!("then `sprag promote {name}` or `sprag rollback {name}{to}`");
    match handler.state {
        VersionState::Shadow => Some(format!("next: `sprag handlers shadow {name}`, {decide}")),
        VersionState::Canary => Some(format!("next: `sprag handlers history {name}`, {decide}")),
        _ => handler
            .before
            .filter(|before| *before != handler.version)
            .map(|_| format!("to undo: `sprag rollback {name}`")),
    }
}
