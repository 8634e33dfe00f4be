//! The subcommands of `sprag handlers`.

use clap::{Args, Subcommand};
use sprag_api::{Reason, view::Done};

use super::releases::{ReportArgs, history, shadow};
use crate::{
    cli::PlainArgs,
    client::{Client, encode},
    failure::Outcome,
    output,
};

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
    /// applies to all hosts; otherwise, run it on every host.
    #[command(after_help = "Example:\n  sprag handlers retire invoices --reason \"moved to billing\"")]
    Retire(RetirementArgs),
    /// Load a retired handler again
    #[command(after_help = "Example:\n  sprag handlers restore invoices")]
    Restore(RetirementArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RetirementArgs {
    /// The handler's name, as `sprag handlers` lists it
    name: String,
    #[command(flatten)]
    request: Reason,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(command: &HandlersCommand) -> Outcome {
    let (args, action, result) = match command {
        HandlersCommand::History(args) => return history::run(args),
        HandlersCommand::Shadow(args) => return shadow::run(args),
        HandlersCommand::Retire(args) => (args, "retire", "retired"),
        HandlersCommand::Restore(args) => (args, "restore", "restored"),
    };
    let path = format!("handlers/{}/{action}", encode(&args.name));
    let done: Done = Client::connect(&args.plain.host)?.submit(&path, &args.request)?;
    output::result(args.plain.json, &done, &format!("{result} {}", output::one_line(&args.name)))
}
