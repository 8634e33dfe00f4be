//! `backup`, which a running host is asked for, and `restore`, for a folder that no host runs.

mod revocations;

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use clap::Args;
use sprag_api::view::BackupDone;
use sprag_assembly::{
    backup::{BESIDE, write_beside},
    failure::{Exit, Failure, Outcome},
};
use sprag_config::Config;
use sprag_embedded::{Beside, Present, RestoreError};

use self::revocations::{Replaced, TokenComparison, UncheckedTokens};
use crate::{
    client::{Client, HostArgs},
    output,
};

/// Standard input or output.
const STANDARD: &str = "-";

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag backup /backups/monday.db --dir /var/lib/sprag
  kubectl exec sprag-0 -- sprag backup - > monday.db")]
pub(crate) struct BackupArgs {
    /// Output file, which must not exist; - for standard output
    pub file: PathBuf,
    /// Print the path and size as JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag restore /backups/monday.db --tokens drop
  sprag restore /backups/monday.db --data /var/lib/sprag --replace")]
pub(crate) struct RestoreArgs {
    /// File written by `sprag backup`; - for standard input
    pub file: PathBuf,
    /// Data directory [default: from the configuration]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Move existing data to a replaced-TIME subdirectory instead of failing
    #[arg(long)]
    pub replace: bool,
    /// What to do with the backup's tokens if the data directory cannot tell which were revoked since
    #[arg(long, value_enum)]
    tokens: Option<UncheckedTokens>,
    /// Configuration file that names the data directory
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
}

pub(crate) fn backup(args: &BackupArgs) -> Outcome {
    let is_piped = args.file == Path::new(STANDARD);
    if is_piped && args.json {
        return Err(Failure::usage("--json cannot be used when the backup goes to standard output"));
    }
    let failed =
        |error: io::Error| Failure::failed(format!("cannot write the backup to {}: {error}", args.file.display()));
    // Before the host copies all that it has in vain.
    if !is_piped && fs::symlink_metadata(&args.file).is_ok() {
        return Err(failed(io::ErrorKind::AlreadyExists.into()));
    }
    let mut taken = Client::connect(&args.host)?.bytes("backup")?;
    let bytes = match is_piped {
        true => taken.write(&mut io::stdout().lock()).map_err(failed)?,
        false => write_new(&args.file, |file| taken.write(file)).map_err(failed)?,
    };
    output::unaudited(taken.audit_error.as_deref());
    let text = format!("written: {} ({bytes} bytes)", args.file.display());
    let file = if is_piped { args.file.clone() } else { std::path::absolute(&args.file).map_err(failed)? };
    let file = file.display().to_string();
    output::confirm(args.json, &BackupDone { file, bytes, audit_error: taken.audit_error }, &text)
}

/// A file for its owner alone, whole and on the disk or not there.
fn write_new(path: &Path, write: impl FnOnce(&mut File) -> io::Result<u64>) -> io::Result<u64> {
    let folder = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".backup.").tempfile_in(folder)?;
    let bytes = write(file.as_file_mut())?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path).map_err(|error| error.error)?;
    File::open(folder)?.sync_all()?;
    Ok(bytes)
}

pub(crate) fn restore(args: &RestoreArgs) -> Outcome {
    let data = match &args.data {
        Some(data) => data.clone(),
        None => {
            let host = Config::load(&args.config)?.host;
            if host.engine.is_some() {
                return Err(Failure::usage("`sprag restore` needs the embedded engine, but [host] engine is set")
                    .help("stop all hosts and restore the database with `pg_restore`"));
            }
            host.data
        }
    };
    let from: Box<dyn io::Read> = match args.file == Path::new(STANDARD) {
        true => Box::new(io::stdin().lock()),
        false => {
            let opened = File::open(&args.file);
            Box::new(opened.map_err(|error| Failure::failed(format!("{}: {error}", args.file.display())))?)
        }
    };
    let prepared = sprag_assembly::git_ignore::prepare_data(&data);
    prepared.map_err(|error| Failure::failed(format!("cannot create {}: {error}", data.display())))?;
    let present = if args.replace { Present::SetAside(&BESIDE) } else { Present::Kept };
    let credentials = Replaced::read(&data);
    let mut tokens = TokenComparison::default();
    let review = |files: &mut [Beside]| credentials.apply(files, args.tokens).map(|compared| tokens = compared);
    let write = |files: &[Beside]| write_beside(&data, files);
    let replaced = sprag_embedded::restore(from, &args.file, &data, present, sprag_clock::now(), review, write)
        .map_err(|error| {
            let failure = Failure::failed(error.to_string());
            match error {
                RestoreError::Taken { .. } => failure.help("add --replace to move the existing data to a subdirectory"),
                _ => failure,
            }
        })?;
    if let Some(replaced) = replaced {
        anstream::eprintln!("moved the previous data to {}", replaced.display());
    }
    anstream::eprintln!("restored into {}; messages processed since the backup may be processed again", data.display());
    anstream::eprintln!(
        "messages accepted since then are missing, including those that a connector took from Service Bus or RabbitMQ"
    );
    tokens.print();
    Ok(Exit::Done)
}
