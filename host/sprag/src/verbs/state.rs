//! `sprag state`: reads and changes handlers' key-value state.

use std::io::{self, IsTerminal as _};

use clap::{Args, Subcommand};
use serde::Serialize;
use sprag_api::{
    state::{DeleteState, GetState, SetState, StateEntry, StateFilter, StateValue},
    view::{Done, base64, base64_decode},
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal,
};
use sprag_core::{ids::EndpointName, timer};

use super::list::list_page;
use crate::{
    args::{ListArgs, PlainArgs, read_body},
    client::Client,
    output::{self, Cell, Column, cell, id_cell},
};

const NOT_FOUND: &str = "SPR0201";
const CONFLICT: &str = "SPR0203";

#[derive(Debug, Subcommand)]
pub(crate) enum StateCommand {
    /// List keys with their versions
    List(KeyListArgs),
    /// Print a value, and its version on standard error
    Get {
        #[command(flatten)]
        request: GetState,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Create a key, or replace the version that you read
    Set {
        #[command(flatten)]
        request: SetState,
        /// Literal text, @FILE, or - for standard input
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Store the bytes unchanged, whatever their encoding
        #[arg(long)]
        binary: bool,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Delete the version of a key that you read. Deleting a timer's key cancels the timer
    Delete {
        #[command(flatten)]
        request: DeleteState,
        #[command(flatten)]
        write: WriteArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct KeyListArgs {
    /// List pending timers instead; --prefix then applies to SESSION/NAME
    #[arg(long)]
    timers: bool,
    #[command(flatten)]
    list: ListArgs<StateFilter>,
}

#[derive(Debug, Args)]
pub(crate) struct WriteArgs {
    /// The version that `state get` or `state list` showed; required if the key exists
    #[arg(long, value_name = "VERSION")]
    if_version: Option<i64>,
    /// Read the current version and use it as --if-version
    #[arg(long, conflicts_with = "if_version")]
    force: bool,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(command: StateCommand) -> Outcome {
    match command {
        StateCommand::List(args) => list_keys(args),
        StateCommand::Get { request, plain } => get(&request, &plain),
        StateCommand::Set { mut request, value, binary, write } => {
            request.value_base64 = Some(base64(&read_body(&value, binary)?));
            request.version = expected_version(&write, &request.key, request.endpoint.clone())?;
            update(&write.plain, "state/set", &request, &format!("set {}", terminal::id(&request.key)))
        }
        StateCommand::Delete { mut request, write } => {
            request.version = expected_version(&write, &request.key, request.endpoint.clone())?;
            update(&write.plain, "state/delete", &request, &format!("deleted {}", terminal::id(&request.key)))
        }
    }
}

fn list_keys(mut args: KeyListArgs) -> Outcome {
    if args.timers {
        args.list.query.filter.prefix.get_or_insert_default().insert_str(0, timer::KEY_PREFIX);
    }
    let columns: &[Column<StateEntry>] = &[
        ("KEY", |entry| id_cell(&entry.key)),
        ("ENDPOINT", |entry| id_cell(&entry.endpoint)),
        ("VERSION", |entry| cell(entry.version)),
        ("BYTES", |entry| cell(entry.bytes)),
        ("EXPIRES", |entry| output::time(entry.expires_at)),
        ("VALUE", |entry| Cell::from(entry.preview.as_ref())),
    ];
    let nothing = if args.timers { "no pending timers" } else { "no keys" };
    list_page(&args.list, "state", nothing, columns)
}

fn get(request: &GetState, plain: &PlainArgs) -> Outcome {
    let found: StateValue = Client::connect(&plain.host)?.fetch("state/value", request)?;
    if plain.json {
        return output::json(&found).map(|()| Exit::Done);
    }
    let StateValue { entry, value, value_base64, masked } = found;
    let expiry = entry.expires_at.map(|at| format!(", expires {at}")).unwrap_or_default();
    anstream::eprintln!("version {} at {}{expiry}", entry.version, entry.endpoint);
    let Some(bytes) = value.map(String::into_bytes).or_else(|| base64_decode(&value_base64?)) else {
        return Err(
            Failure::failed("`mask` hides this value, because it is not JSON").help("an owner can add --unmasked")
        );
    };
    if !masked.is_empty() {
        anstream::eprintln!("masked: {}; an owner can add --unmasked", masked.join(", "));
    }
    if !io::stdout().is_terminal() {
        // Exact bytes, so that a saved value can be set again.
        output::raw(&bytes)?;
    } else if let Ok(text) = str::from_utf8(&bytes) {
        output::line(&terminal::safe(text))?;
    } else {
        anstream::eprintln!("binary value, shown in base64; redirect the output to get the bytes");
        output::line(&base64(&bytes))?;
    }
    Ok(Exit::Done)
}

/// The version that a write expects; 0 if the key must not exist.
fn expected_version(args: &WriteArgs, key: &str, endpoint: Option<EndpointName>) -> Result<i64, Failure> {
    if !args.force {
        return Ok(args.if_version.unwrap_or(0));
    }
    let request = GetState { key: key.to_owned(), endpoint, unmasked: false };
    match Client::connect(&args.plain.host)?.fetch::<StateValue>("state/value", &request) {
        Err(failure) if failure.code.as_deref() == Some(NOT_FOUND) => Ok(0),
        current => Ok(current?.entry.version),
    }
}

fn update(plain: &PlainArgs, path: &str, request: &impl Serialize, done: &str) -> Outcome {
    let result = Client::connect(&plain.host)?.submit(path, request);
    let result: Done = result.map_err(|failure| match failure.code.as_deref() {
        Some(CONFLICT) => failure.help("check the key with `sprag state get`, then pass --if-version or --force"),
        _ => failure,
    })?;
    output::confirm(plain.json, &result, done)
}
