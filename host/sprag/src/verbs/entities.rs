//! `sprag entities` and `sprag entities delete`.

use clap::{Args, Subcommand};
use sprag_api::entities::{DeleteEntity, Entity, EntityDeletion};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal,
};

use crate::{
    args::PlainArgs,
    client::Client,
    output::{self, Column, cell, id_cell},
};

#[derive(Debug, Subcommand)]
pub(crate) enum EntitiesCommand {
    /// List entities with their message counts (the default)
    List(PlainArgs),
    /// Delete an entity with its messages and session states
    ///
    /// No running host may declare it. Deleting a topic also deletes its subscriptions. Without --yes, the command
    /// only shows what would be lost.
    #[command(after_help = "Example:\n  sprag entities delete events/old --yes --reason \"replaced by events/new\"")]
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Confirm the deletion
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    request: DeleteEntity,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(command: EntitiesCommand) -> Outcome {
    match command {
        EntitiesCommand::List(args) => list(&args),
        EntitiesCommand::Delete(args) => delete(&args),
    }
}

fn list(args: &PlainArgs) -> Outcome {
    let columns: &[Column<Entity>] = &[
        ("ENTITY", |entity| id_cell(entity.entity.as_str())),
        ("KIND", |entity| cell(&entity.kind)),
        ("ORIGIN", |entity| cell(entity.origin.name())),
        ("ACTIVE", |entity| cell(entity.active)),
        ("SCHEDULED", |entity| cell(entity.scheduled)),
        ("PARKED", |entity| cell(entity.parked)),
        ("DEAD LETTERS", |entity| cell(entity.dead_letters)),
    ];
    super::list::list(args, "entities", "no entities", columns)
}

fn delete(args: &DeleteArgs) -> Outcome {
    let request = DeleteEntity { dry_run: !args.yes, ..args.request.clone() };
    let deletion: EntityDeletion = Client::connect(&args.plain.host)?.submit("entities/delete", &request)?;
    if args.plain.json {
        output::json(&deletion)?;
    } else {
        let action = if deletion.dry_run { "would delete" } else { "deleted" };
        for it in &deletion.entities {
            output::line(&format!("{action} {} {} with {}", it.kind, terminal::id(it.entity.as_str()), it.contents()))?;
        }
    }
    if deletion.dry_run {
        return Err(Failure::usage("nothing was deleted").help("add --yes to delete this permanently"));
    }
    Ok(Exit::Done)
}
