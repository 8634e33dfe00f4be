//! The arguments of the commands that prepare and diagnose an installation.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::common::PlainArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum TopologyCommand {
    /// Show which of the required entities exist
    Show(TopologyArgs),
    /// Show the changes that `apply` would make; exit with 1 if there are any
    Diff(TopologyArgs),
    /// Create missing entities and update Service Bus settings; never deletes or recreates an entity
    Apply(TopologyArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sprag topology diff\n  sprag topology apply --transport prod")]
pub(crate) struct TopologyArgs {
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
    /// Use only [servicebus.NAME] or [rabbitmq.NAME] [default: all]
    #[arg(long, value_name = "NAME")]
    pub transport: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sprag check\n  sprag check --print-sample > sprag.toml")]
pub(crate) struct CheckArgs {
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
    /// Print the documented sample configuration instead
    #[arg(long)]
    pub print_sample: bool,
    /// Print the JSON Schema of the configuration instead
    #[arg(long, conflicts_with_all = ["print_sample", "live"])]
    pub print_schema: bool,
    /// Also run test messages through temporary entities and tables, then remove them
    #[arg(long, conflicts_with = "print_sample")]
    pub live: bool,
    /// Accept handlers without a file, because they come from `sprag deploy`
    #[arg(long)]
    pub deployed: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag schema main | psql postgres://admin@db/shop
  sprag schema main > migration.sql && sqlcmd -b -i migration.sql

With auto_create_table = false, apply this SQL before the first start, and before `sprag upgrade --apply`.")]
pub(crate) struct SchemaArgs {
    /// Name of the [store.NAME]
    pub store: String,
    /// Migrate from this schema version without connecting; 0 is an empty database [default: the current version]
    #[arg(long, value_name = "VERSION")]
    pub from: Option<i32>,
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// Error code, failure kind or dead-letter reason, such as SPR0104 or timeout [default: list all]
    pub code: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag doctor
  sprag doctor --config /etc/sprag/sprag.toml --dir /var/lib/sprag
  sprag doctor --host https://sprag.example.com     # only the remote host's health")]
pub(crate) struct DoctorArgs {
    /// Host directory; same as --dir
    #[arg(value_name = "DIR", conflicts_with = "dir")]
    pub folder: Option<PathBuf>,
    /// Configuration file [default: sprag.toml in the host directory]
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub plain: PlainArgs,
}
