//! `sprag completions` and `sprag man`, which are generated from the parser's definition.

use std::{fs, io, path::PathBuf};

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;
use sprag_assembly::failure::{Exit, Failure, Outcome};

use crate::output;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  sprag completions bash > /usr/share/bash-completion/completions/sprag
  sprag completions zsh > /usr/local/share/zsh/site-functions/_sprag
  sprag completions fish > ~/.config/fish/completions/sprag.fish
  source <(sprag completions bash)     # in this shell only")]
pub(crate) struct CompletionsArgs {
    /// Shell that will load the script
    #[arg(value_enum)]
    pub shell: Shell,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  sprag man | man -l -
  sprag man --out /usr/local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Write a page for each command into this directory [default: print the main page]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

pub(crate) fn completions(args: &CompletionsArgs, mut definition: Command) -> Outcome {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut definition, "sprag", &mut text);
    output::raw(&text).map(|()| Exit::Done)
}

pub(crate) fn man(args: &ManArgs, definition: Command) -> Outcome {
    // `help` needs no page, because each command has its own.
    let command = definition.disable_help_subcommand(true);
    let Some(folder) = &args.out else {
        let mut text = Vec::new();
        Man::new(command).render(&mut text).map_err(|error| Failure::failed(error.to_string()))?;
        return output::raw(&text).map(|()| Exit::Done);
    };
    let failed = |error: io::Error| Failure::failed(format!("cannot write to {}: {error}", folder.display()));
    fs::create_dir_all(folder).map_err(failed)?;
    clap_mangen::generate_to(command, folder).map_err(failed)?;
    output::line(&format!("man -l {}", folder.join("sprag.1").display()))?;
    Ok(Exit::Done)
}
