//! Arguments that many commands share.

use clap::{Args, Subcommand};
use sprag_api::Paged;

use crate::client::HostArgs;

/// The output format, and the host to connect to.
#[derive(Debug, Clone, Args)]
pub(crate) struct PlainArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

/// A paged listing.
#[derive(Debug, Args)]
pub(crate) struct ListArgs<F: Args> {
    #[command(flatten)]
    pub query: Paged<F>,
    #[command(flatten)]
    pub plain: PlainArgs,
}

/// A request, for a command that has no `--json`.
#[derive(Debug, Args)]
pub(crate) struct RequestArgs<R: Args> {
    #[command(flatten)]
    pub request: R,
    #[command(flatten)]
    pub host: HostArgs,
}

/// A command whose subcommand can be omitted.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct WithDefault<C: Subcommand, A: Args> {
    #[command(subcommand)]
    command: Option<C>,
    #[command(flatten)]
    pub default: A,
}

impl<C: Subcommand, A: Args> WithDefault<C, A> {
    /// The given subcommand, or else `default` with the command's own arguments.
    pub(crate) fn or(self, default: fn(A) -> C) -> C {
        self.command.unwrap_or_else(|| default(self.default))
    }
}
