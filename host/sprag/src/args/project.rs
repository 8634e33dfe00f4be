//! The arguments of `sprag new` and `sprag build`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Language {
    Rust,
    Javascript,
    Typescript,
    Python,
    C,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sprag new payment --lang python --with state,config")]
pub(crate) struct NewArgs {
    /// Name of the handler and its project directory
    pub name: String,
    /// Language of the handler
    #[arg(long, value_enum)]
    pub lang: Language,
    /// Additional capabilities, comma-separated: state, sql, config, http
    #[arg(long, value_delimiter = ',', value_name = "CAPABILITIES")]
    pub with: Vec<String>,
    /// Parent directory of the new project
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sprag build payment shipping --out handlers")]
pub(crate) struct BuildArgs {
    /// Projects or single source files
    #[arg(default_value = ".")]
    pub paths: Vec<PathBuf>,
    /// Output directory [default: handlers/ next to the nearest sprag.toml, or in the project]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Compile even if no input has changed
    #[arg(long)]
    pub force: bool,
    /// First overwrite each project's SDK, own or shared, with the current one
    #[arg(long)]
    pub update_sdk: bool,
}
