//! The subcommands of `sprag handlers`.

use sprag_api::view::Done;
use sprag_assembly::{failure::Outcome, terminal};

use super::releases::{history, shadow};
use crate::{
    args::HandlersCommand,
    client::{Client, encode},
    output,
};

pub(crate) fn run(command: &HandlersCommand) -> Outcome {
    let (args, action, result) = match command {
        HandlersCommand::History(args) => return history::run(args),
        HandlersCommand::Shadow(args) => return shadow::run(args),
        HandlersCommand::Retire(args) => (args, "retire", "retired"),
        HandlersCommand::Restore(args) => (args, "restore", "restored"),
    };
    let path = format!("handlers/{}/{action}", encode(&args.name));
    let done: Done = Client::connect(&args.plain.host)?.submit(&path, &args.request)?;
    output::result(args.plain.json, &done, &format!("{result} {}", terminal::one_line(&args.name)))
}
