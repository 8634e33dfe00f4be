//! Tokens and one-time links: who may come in to a running host.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};
use sprag_api::args::parse_id;
use sprag_assembly::failure::{Exit, Outcome};
use sprag_server::tokens::{NewToken, Revoked, TokenLine};

use crate::{
    args::PlainArgs,
    client::{Client, HostArgs, encode},
    output::{self, Cell, Column, cell, time},
    verbs::list::list,
};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// List tokens without their secret values
    List(PlainArgs),
    /// Create a token and print it once
    Create(CreateArgs),
    /// Revoke a token immediately
    Revoke {
        /// Token name
        #[arg(value_parser = parse_id::<String>)]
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
    /// Service handler that a service token's workers connect to
    #[arg(long, value_name = "NAME", required_if_eq("role", "service"), conflicts_with_all = ["endpoint", "entities"])]
    pub handler: Option<String>,
    /// Limit in requests per second [default: none for app and service, otherwise 200]
    #[arg(long, value_name = "N")]
    pub rate: Option<u32>,
    /// Lifetime, such as 12h or 90d [default: until revoked]
    #[arg(long, value_name = "TIME", value_parser = sprag_config::parse_duration)]
    pub expires: Option<Duration>,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RoleArg {
    /// Read everything except tokens
    Reader,
    /// Also send messages and act on events and endpoints
    Operator,
    /// Read like a reader, and deploy, roll back and promote handlers
    Deployer,
    /// Do all of the above, manage tokens, take backups and purge records
    Owner,
    /// Only send to, call and query the entities given with --entity
    App,
    /// Only connect workers to the service given with --handler
    Service,
}

pub(crate) fn token(verb: TokenCommand) -> Outcome {
    match verb {
        TokenCommand::List(args) => list_tokens(&args),
        TokenCommand::Create(args) => create(&args),
        TokenCommand::Revoke { name, host } => {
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

fn list_tokens(args: &PlainArgs) -> Outcome {
    let columns: &[Column<TokenLine>] = &[
        ("NAME", |token| output::id_cell(&token.name)),
        ("ROLE", |token| cell(token.role.name())),
        ("ENDPOINT", |token| match &token.endpoint {
            None if token.entities.is_empty() && token.handler.is_none() => cell("all"),
            endpoint => Cell::from(endpoint.as_ref()),
        }),
        ("ENTITIES", |token| {
            let names = Vec::from_iter(token.entities.iter().map(|entity| entity.as_str()));
            Cell::from((!names.is_empty()).then(|| names.join(", ")))
        }),
        ("HANDLER", |token| Cell::from(token.handler.as_ref())),
        ("RATE", |token| token.rate.map_or_else(|| cell("unlimited"), |rate| cell(format!("{rate}/s")))),
        ("CREATED", |token| time(token.created_at)),
        ("BY", |token| cell(&token.created_by)),
        ("EXPIRES", |token| time(token.expires_at)),
    ];
    list(args, "tokens", "no named tokens; the host's own token is in .sprag/host.json", columns)
}

fn create(args: &CreateArgs) -> Outcome {
    let input = json!({
        "name": args.name,
        "role": args.role,
        "endpoint": args.endpoint,
        "expires_in_s": args.expires.map(|time| time.as_secs()),
        "entities": args.entities,
        "handler": args.handler,
        "rate": args.rate,
    });
    let made: NewToken = Client::connect(&args.plain.host)?.submit("tokens", &input)?;
    if args.plain.json {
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
    let link: Value = Client::connect(host)?.post("links", &json!({}))?;
    output::line(link["url"].as_str().unwrap_or_default())?;
    Ok(Exit::Done)
}
