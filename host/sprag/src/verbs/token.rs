//! Tokens and one-time links: who may come in to a running host.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};
use sprag_console::{NewToken, Revoked, TokenLine};

use crate::{
    cli::PlainArgs,
    client::{Client, HostArgs, encode},
    failure::{Exit, Outcome},
    output::{self, Cell, cell, time},
    verbs::list::list,
};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenVerb {
    /// List tokens, without themselves
    List(PlainArgs),
    /// Make a token; it is printed this once
    Create(CreateArgs),
    /// Revoke a token at once
    Revoke {
        /// Token name
        #[arg(value_parser = crate::cli::id::parse)]
        name: String,
        #[command(flatten)]
        host: HostArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Whose it is: the name that actions are audited under
    pub name: String,
    /// What it may do
    #[arg(long, value_enum)]
    pub role: RoleArg,
    /// The only endpoint that it sees and acts on [default: all]
    #[arg(long, value_name = "NAME")]
    pub endpoint: Option<String>,
    /// How long it lives, such as 12h or 90d [default: until it is revoked]
    #[arg(long, value_name = "TIME", value_parser = crate::config::parse_duration)]
    pub expires: Option<Duration>,
    /// The token and what is known of it as JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum RoleArg {
    /// Sees everything but tokens
    Reader,
    /// Acts on messages and endpoints, and sends
    Operator,
    /// Makes and revokes tokens, purges inboxes
    Owner,
}

impl RoleArg {
    fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Owner => "owner",
        }
    }
}

pub(crate) fn token(verb: TokenVerb) -> Outcome {
    match verb {
        TokenVerb::List(args) => list(
            &args,
            "tokens",
            &Vec::new(),
            "no tokens but the host's own, which .sprag/host.json has",
            &["NAME", "ROLE", "ENDPOINT", "CREATED", "BY", "EXPIRES"],
            |row: &TokenLine| {
                vec![
                    output::id_cell(&row.name),
                    cell(row.role.name()),
                    row.endpoint.as_ref().map_or_else(|| cell("all"), cell),
                    time(row.created_at),
                    cell(&row.created_by),
                    row.expires_at.map_or_else(|| Cell("-".to_owned(), output::FAINT), time),
                ]
            },
        ),
        TokenVerb::Create(args) => create(&args),
        TokenVerb::Revoke { name, host } => {
            let done: Revoked = Client::connect(&host)?.delete(&format!("tokens/{}", encode(&name)))?;
            output::unaudited(done.audit_error.as_deref());
            anstream::eprintln!("revoked: {name}");
            if !done.made.is_empty() {
                anstream::eprintln!("made under this name, and not revoked: {}", done.made.join(", "));
            }
            Ok(Exit::Done)
        }
    }
}

fn create(args: &CreateArgs) -> Outcome {
    let input = json!({
        "name": args.name,
        "role": args.role.name(),
        "endpoint": args.endpoint,
        "expires_in_s": args.expires.map(|time| time.as_secs()),
    });
    let made: NewToken = Client::connect(&args.host)?.post("tokens", &[], &input)?;
    output::unaudited(made.audit_error.as_deref());
    if args.json {
        output::json(&made)?;
    } else {
        anstream::eprintln!(
            "{} of {}; it is shown this once, give it in SPRAG_TOKEN:",
            made.line.role.name(),
            made.line.name
        );
        output::line(&made.token)?;
    }
    Ok(Exit::Done)
}

pub(crate) fn console(host: &HostArgs) -> Outcome {
    let link: Value = Client::connect(host)?.post("links", &[], &json!({}))?;
    output::line(link["url"].as_str().unwrap_or_default())?;
    Ok(Exit::Done)
}
