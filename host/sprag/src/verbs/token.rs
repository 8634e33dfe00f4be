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
    /// List tokens without their secret values
    List(PlainArgs),
    /// Create a token and print it once
    Create(CreateArgs),
    /// Revoke a token immediately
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
    /// Token name, shown in the audit log
    pub name: String,
    /// Permissions of the token
    #[arg(long, value_enum)]
    pub role: RoleArg,
    /// Restrict the token to one endpoint [default: all]
    #[arg(long, value_name = "NAME")]
    pub endpoint: Option<String>,
    /// Queue or topic that an app token can use; repeat it for several
    #[arg(long = "entity", value_name = "NAME", required_if_eq("role", "app"), conflicts_with = "endpoint")]
    pub entities: Vec<String>,
    /// Limit in requests per second [default: none for app, otherwise 200]
    #[arg(long, value_name = "N")]
    pub rate: Option<u32>,
    /// Lifetime, such as 12h or 90d [default: until revoked]
    #[arg(long, value_name = "TIME", value_parser = crate::config::parse_duration)]
    pub expires: Option<Duration>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum RoleArg {
    /// Read everything except tokens
    Reader,
    /// Also send messages and act on events and endpoints
    Operator,
    /// Also manage tokens, take backups and purge records
    Owner,
    /// Only send to, call and query the entities given with --entity
    App,
}

impl RoleArg {
    fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Owner => "owner",
            Self::App => "app",
        }
    }
}

pub(crate) fn token(verb: TokenVerb) -> Outcome {
    match verb {
        TokenVerb::List(args) => list(
            &args,
            "tokens",
            &Vec::new(),
            "no named tokens; the host's own token is in .sprag/host.json",
            &["NAME", "ROLE", "ENDPOINT", "ENTITIES", "RATE", "CREATED", "BY", "EXPIRES"],
            |row: &TokenLine| {
                let none = || Cell("-".to_owned(), output::FAINT);
                let entities = Vec::from_iter(row.entities.iter().map(|entity| entity.as_str())).join(", ");
                // A host of release 0.2.0 reports no rate.
                let rate = row.rate.or(row.role.default_rate());
                vec![
                    output::id_cell(&row.name),
                    cell(row.role.name()),
                    row.endpoint.as_ref().map_or_else(|| if entities.is_empty() { cell("all") } else { none() }, cell),
                    if entities.is_empty() { none() } else { cell(&entities) },
                    rate.map_or_else(|| cell("unlimited"), |rate| cell(format!("{rate}/s"))),
                    time(row.created_at),
                    cell(&row.created_by),
                    row.expires_at.map_or_else(none, time),
                ]
            },
        ),
        TokenVerb::Create(args) => create(&args),
        TokenVerb::Revoke { name, host } => {
            let done: Revoked = Client::connect(&host)?.delete(&format!("tokens/{}", encode(&name)))?;
            output::unaudited(done.audit_error.as_deref());
            anstream::eprintln!("revoked: {name}");
            if !done.made.is_empty() {
                anstream::eprintln!("tokens created by this token remain valid: {}", done.made.join(", "));
            }
            Ok(Exit::Done)
        }
    }
}

fn create(args: &CreateArgs) -> Outcome {
    let mut input = json!({
        "name": args.name,
        "role": args.role.name(),
        "endpoint": args.endpoint,
        "expires_in_s": args.expires.map(|time| time.as_secs()),
    });
    // A host of release 0.2.0 rejects these fields even when they are null.
    if !args.entities.is_empty() {
        input["entities"] = json!(args.entities);
    }
    if let Some(rate) = args.rate {
        input["rate"] = json!(rate);
    }
    let made: NewToken = Client::connect(&args.host)?.post("tokens", &[], &input)?;
    output::unaudited(made.audit_error.as_deref());
    if args.json {
        output::json(&made)?;
    } else {
        let usage = if made.line.entities.is_empty() { "pass it in SPRAG_TOKEN" } else { "send it as a bearer token" };
        anstream::eprintln!(
            "created {} token {}. It is shown only once; {usage}:",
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
