//! `sprag entities` and `sprag entities delete`.

use clap::{Args, Subcommand};
use sprag_api::{
    entities::{DeleteEntity, Entity, EntityDeletion},
    view::Listing,
};

use crate::{
    cli::PlainArgs,
    client::Client,
    failure::{Exit, Failure, Outcome},
    output::{self, cell, id_cell},
};

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  sprag entities\n  sprag entities delete events/old --yes"
)]
pub(crate) struct EntitiesArgs {
    #[command(subcommand)]
    command: Option<EntitiesCommand>,
    #[command(flatten)]
    plain: PlainArgs,
}

#[derive(Debug, Subcommand)]
enum EntitiesCommand {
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
struct DeleteArgs {
    /// Confirm the deletion
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    request: DeleteEntity,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(args: &EntitiesArgs) -> Outcome {
    match &args.command {
        None => list(&args.plain),
        Some(EntitiesCommand::List(plain)) => list(plain),
        Some(EntitiesCommand::Delete(args)) => delete(args),
    }
}

fn list(args: &PlainArgs) -> Outcome {
    let listing: Listing<Entity> = Client::connect(&args.host)?.get("entities", &[])?;
    let heads = &["ENTITY", "KIND", "ORIGIN", "ACTIVE", "SCHEDULED", "PARKED", "DEAD LETTERS"];
    output::listing(&listing, args.json, "no entities", heads, |it| {
        let names = [id_cell(it.entity.as_str()), cell(&it.kind), cell(it.origin.name())];
        names.into_iter().chain([it.active, it.scheduled, it.parked, it.dead_letters].map(cell)).collect()
    })?;
    Ok(Exit::Done)
}

fn delete(args: &DeleteArgs) -> Outcome {
    let request = DeleteEntity { dry_run: !args.yes, ..args.request.clone() };
    let deletion: EntityDeletion = Client::connect(&args.plain.host)?.submit("entities/delete", &request)?;
    output::unaudited(deletion.audit_error.as_deref());
    if args.plain.json {
        output::json(&deletion)?;
    } else {
        let action = if deletion.dry_run { "would delete" } else { "deleted" };
        for it in &deletion.entities {
            output::line(&format!("{action} {} {} with {}", it.kind, output::id(it.entity.as_str()), it.contents()))?;
        }
    }
    if deletion.dry_run {
        return Err(Failure::usage("nothing was deleted").help("add --yes to delete this permanently"));
    }
    Ok(Exit::Done)
}
