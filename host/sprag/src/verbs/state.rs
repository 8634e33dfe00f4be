//! `sprag state`: reads and changes handlers' key-value state.

use std::io::{self, IsTerminal as _, Write as _};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use sprag_api::{
    state::{StateEntry, StateValue},
    view::{Done, base64, base64_decode},
};

use super::{list, send::read_body};
use crate::{
    cli::{PagedArgs, PlainArgs, id},
    client::Client,
    failure::{Exit, Failure, Outcome},
    output::{self, Cell, cell, id_cell},
};

const NOT_FOUND: &str = "SPR0201";
const CONFLICT: &str = "SPR0203";

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  sprag state list --prefix cart/
  sprag state get cart/17
  sprag state set cart/17 @cart.json --if-version 42
  sprag state set maintenance true --ttl 1h --endpoint orders
  sprag state delete cart/17 --if-version 43"
)]
pub(crate) struct StateArgs {
    #[command(subcommand)]
    command: Option<StateCommand>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Subcommand)]
enum StateCommand {
    /// List keys with their versions
    List(ListArgs),
    /// Print a value, and its version on standard error
    Get {
        #[command(flatten)]
        target: KeyArgs,
        /// Include masked values. Requires the owner role, and is audited
        #[arg(long)]
        unmasked: bool,
    },
    /// Create a key, or replace the version that you read
    Set {
        #[command(flatten)]
        write: WriteArgs,
        /// Literal text, @FILE, or - for standard input
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Store the bytes unchanged, whatever their encoding
        #[arg(long)]
        binary: bool,
        /// Time to live (1h), or `none` to remove the expiry [default: keep the expiry]
        #[arg(long, value_name = "DURATION")]
        ttl: Option<String>,
    },
    /// Delete the version of a key that you read. Deleting a timer's key cancels the timer
    Delete(WriteArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Filter by endpoint
    #[arg(long)]
    endpoint: Option<String>,
    /// Filter by key prefix
    #[arg(long, value_parser = id::parse)]
    prefix: Option<String>,
    /// List pending timers instead; --prefix then applies to SESSION/NAME
    #[arg(long)]
    timers: bool,
    #[command(flatten)]
    page: PagedArgs,
}

#[derive(Debug, Args)]
struct KeyArgs {
    /// Key
    #[arg(value_parser = id::parse)]
    key: String,
    /// Endpoint [default: the only one, or the only one with this key]
    #[arg(long)]
    endpoint: Option<String>,
    #[command(flatten)]
    plain: PlainArgs,
}

#[derive(Debug, Args)]
struct WriteArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// The version that `state get` or `state list` showed; required if the key exists
    #[arg(long, value_name = "VERSION")]
    if_version: Option<i64>,
    /// Read the current version and use it as --if-version
    #[arg(long, conflicts_with = "if_version")]
    force: bool,
    /// Reason for the audit log
    #[arg(long)]
    reason: Option<String>,
}

pub(crate) fn run(args: StateArgs) -> Outcome {
    match args.command.unwrap_or(StateCommand::List(args.list)) {
        StateCommand::List(args) => list_keys(&args),
        StateCommand::Get { target, unmasked } => get(&target, unmasked),
        StateCommand::Set { write, value, binary, ttl } => {
            let input = json!({ "value_base64": base64(&read_body(&value, binary)?), "ttl": ttl });
            update(&write, "state/set", input, "set")
        }
        StateCommand::Delete(write) => update(&write, "state/delete", json!({}), "deleted"),
    }
}

fn list_keys(args: &ListArgs) -> Outcome {
    let mut query = list::paged(&args.page);
    list::add(&mut query, "endpoint", args.endpoint.as_ref());
    let namespace = if args.timers { sprag_core::timer::KEY_PREFIX } else { "" };
    query.push(("prefix", [namespace, args.prefix.as_deref().unwrap_or_default()].concat()));
    let columns = &["KEY", "ENDPOINT", "VERSION", "BYTES", "EXPIRES", "VALUE"];
    let nothing = if args.timers { "no pending timers" } else { "no keys" };
    list::list(&args.page.plain, "state", &query, nothing, columns, |entry: &StateEntry| {
        vec![
            id_cell(&entry.key),
            id_cell(&entry.endpoint),
            cell(entry.version),
            cell(entry.bytes),
            entry.expires_at.map_or_else(|| Cell::from(None::<&str>), output::time),
            Cell::from(entry.preview.as_ref()),
        ]
    })
}

fn read(target: &KeyArgs, unmasked: bool) -> Result<StateValue, Failure> {
    let mut query = vec![("key", target.key.clone()), ("unmasked", unmasked.to_string())];
    list::add(&mut query, "endpoint", target.endpoint.as_ref());
    Client::connect(&target.plain.host)?.get("state/value", &query)
}

fn get(target: &KeyArgs, unmasked: bool) -> Outcome {
    let found = read(target, unmasked)?;
    if target.plain.json {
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
    let mut stdout = io::stdout();
    if !stdout.is_terminal() {
        // Exact bytes, so that a saved value can be set again.
        match stdout.write_all(&bytes).and_then(|()| stdout.flush()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                return Err(Failure::failed(format!("cannot write the value: {error}")));
            }
            _ => {}
        }
    } else if let Ok(text) = str::from_utf8(&bytes) {
        output::line(&output::safe(text))?;
    } else {
        anstream::eprintln!("binary value, shown in base64; redirect the output to get the bytes");
        output::line(&base64(&bytes))?;
    }
    Ok(Exit::Done)
}

fn update(args: &WriteArgs, path: &str, mut input: Value, done: &str) -> Outcome {
    let target = &args.target;
    input["version"] = match args.force.then(|| read(target, false)) {
        Some(Ok(current)) => json!(current.entry.version),
        Some(Err(failure)) if failure.code.as_deref() != Some(NOT_FOUND) => return Err(failure),
        _ => json!(args.if_version.unwrap_or(0)),
    };
    input["key"] = json!(target.key);
    input["endpoint"] = json!(target.endpoint);
    input["reason"] = json!(args.reason);
    let result: Done = Client::connect(&target.plain.host)?.post(path, &[], &input).map_err(|failure| match failure
        .code
        .as_deref()
    {
        Some(CONFLICT) => failure.help("check the key with `sprag state get`, then pass --if-version or --force"),
        _ => failure,
    })?;
    output::unaudited(result.audit_error.as_deref());
    if target.plain.json {
        output::json(&result)?;
    } else {
        anstream::eprintln!("{done} {}", output::id(&target.key));
    }
    Ok(Exit::Done)
}
