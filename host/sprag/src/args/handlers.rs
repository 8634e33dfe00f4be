//! The arguments of `sprag handlers` and its subcommands.

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use sprag_api::{HandlerFilter, Reason};

use super::common::PlainArgs;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct HandlersArgs {
    #[command(subcommand)]
    pub command: Option<HandlersCommand>,
    #[command(flatten)]
    pub filter: HandlerFilter,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum HandlersCommand {
    /// Show a handler's versions, its trial, and the version that each host serves
    #[command(after_help = "Example:\n  sprag handlers history payments")]
    History(ReportArgs),
    /// Show what the candidate of a shadow trial would do differently
    #[command(after_help = "Example:\n  sprag handlers shadow payments")]
    Shadow(ReportArgs),
    /// Stop serving a handler and waiting for its file
    ///
    /// Its event types go to the `*` handler, or become unsupported. If the file is still in the folder, that version
    /// stays retired across restarts; a file with other content is loaded as usual. With the PostgreSQL engine this
    /// applies to all hosts. In a host group, it retires a deployed version on all hosts, but a file only on this one.
    /// In other cases, run it on every host.
    #[command(after_help = "Example:\n  sprag handlers retire invoices --reason \"moved to billing\"")]
    Retire(RetirementArgs),
    /// Load a retired handler again
    #[command(after_help = "Example:\n  sprag handlers restore invoices")]
    Restore(RetirementArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RetirementArgs {
    /// The handler's name, as `sprag handlers` lists it
    pub name: String,
    #[command(flatten)]
    pub request: Reason,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// The handler's name, as `sprag handlers` lists it
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub name: String,
    #[command(flatten)]
    pub plain: PlainArgs,
}
