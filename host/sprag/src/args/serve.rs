//! The arguments of `sprag dev` and `sprag run`.

use std::{net::SocketAddr, path::PathBuf};

use clap::{Args, ValueEnum};
use sprag_assembly::dev::DevOptions;
use sprag_config::Listen;

#[derive(Debug, Args)]
#[command(after_help = "\
Saving a source file rebuilds and reloads its handler. Saving sprag.toml applies it.
Without a sprag.toml, the host has one endpoint with a session queue and an inbox, named after the directory.
Set SPRAG_LOG=warn,sprag::handler=debug to see handlers' debug logs.

Examples:
  sprag dev
  sprag dev --no-build")]
pub(crate) struct DevArgs {
    /// Project directory, or a directory below its sprag.toml
    #[arg(default_value = ".")]
    pub dir: PathBuf,
    /// Address of the console and HTTP API [default: from sprag.toml, or 127.0.0.1:8080]
    #[arg(long, value_name = "ADDRESS")]
    pub console: Option<SocketAddr>,
    /// AMQP address for Service Bus clients [default: from sprag.toml, or 127.0.0.1:5672]
    #[arg(long, value_name = "ADDRESS|off", value_parser = address_or_off)]
    pub amqp: Option<Listen>,
    /// Address of the Service Bus administration API [default: from sprag.toml, or 127.0.0.1:5300]
    #[arg(long, value_name = "ADDRESS|off", value_parser = address_or_off)]
    pub administration: Option<Listen>,
    /// Do not build handlers; only reload components that change in the handlers directory
    #[arg(long, overrides_with = "build")]
    pub no_build: bool,
    /// Also build projects in which no Sprag SDK is detected
    #[arg(long)]
    pub build: bool,
    /// Do not print a line per message
    #[arg(long, short)]
    pub quiet: bool,
    /// Start the embedded engine although `sprag move` has copied it. Messages that ran on PostgreSQL run again
    #[arg(long)]
    pub undo_move: bool,
}

impl DevArgs {
    pub(crate) fn to_options(&self) -> DevOptions {
        DevOptions {
            dir: self.dir.clone(),
            console: self.console,
            amqp: self.amqp,
            administration: self.administration,
            no_build: self.no_build,
            build: self.build,
        }
    }
}

fn address_or_off(text: &str) -> Result<Listen, &'static str> {
    let address = match text {
        "off" => None,
        text => Some(text.parse().map_err(|_| "expected an address such as 127.0.0.1:5672, or off")?),
    };
    Ok(Listen { address, is_asked_for: true })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    Human,
    Json,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  sprag run --config /etc/sprag/sprag.toml --log json

Set SPRAG_LOG to error, warn, info or debug to change the log level.")]
pub(crate) struct RunArgs {
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
    /// Log format
    #[arg(long, value_enum, default_value = "human")]
    pub log: LogFormat,
    /// Start the embedded engine although `sprag move` has copied it. Messages that ran on PostgreSQL run again
    #[arg(long)]
    pub undo_move: bool,
}
