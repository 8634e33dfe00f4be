//! `sprag move`.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    move_engine::{self, Moved, Request},
    terminal::{self, GOOD},
};
use sprag_config::Config;
use sprag_postgres::ImportProgress;

use crate::output;

/// Without a terminal, a line replaces the bar at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = "\
Stop the host and set `engine` under [host] first. The copy is one transaction, so it is safe to run again after an
error or a kill. It stops before copying if a column of a handler's table would change a value or behave differently,
and lists all such columns. Afterwards, a host starts on the old engine.db only with --undo-move.

Examples:
  sprag move
  sprag move --accept orders.total --accept notes
  sprag move --from /var/lib/sprag --config postgres.toml")]
pub(crate) struct MoveArgs {
    /// Data directory of the embedded engine [default: from the configuration]
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Do not copy this table of the handlers; repeatable
    #[arg(long, value_name = "NAME")]
    skip_table: Vec<String>,
    /// Do not copy this endpoint's state, inbox and history, because the database has its own; repeatable
    #[arg(long, value_name = "NAME")]
    skip_endpoint: Vec<String>,
    /// Move this column, or all columns of this table, although values or behaviour change; repeatable
    #[arg(long, value_name = "TABLE[.COLUMN]")]
    accept: Vec<String>,
    /// Accept the differences of all columns, and list them as warnings
    #[arg(long)]
    accept_all: bool,
    /// Copy an engine that has already been moved to another database, which must no longer be used
    #[arg(long)]
    again: bool,
    /// Configuration file that names the PostgreSQL engine
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    config: PathBuf,
}

pub(crate) fn run(args: &MoveArgs) -> Outcome {
    let config = Config::load(&args.config)?;
    let Some(store) = &config.host.engine else {
        let text = format!("{} names no PostgreSQL engine to move to", args.config.display());
        return Err(Failure::new(Exit::Configuration, text)
            .help("add a [store.NAME] with kind = \"postgres\", and set engine = \"NAME\" under [host]"));
    };
    let from = args.from.as_ref().unwrap_or(&config.host.data);
    let file = from.join(sprag_embedded::FILE);
    if let Err(error) = file.metadata() {
        return Err(Failure::failed(format!("cannot read {}: {error}", file.display()))
            .help("name the embedded engine's data directory with --from"));
    }
    sprag_assembly::git_ignore::protect_data(from);
    let request = Request {
        from,
        skipped_tables: &args.skip_table,
        skipped_endpoints: &args.skip_endpoint,
        accepted: &args.accept,
        accepts_all: args.accept_all,
        again: args.again,
    };
    let mut progress = MoveProgress::new();
    let moved = move_engine::run(&config, store, &request, &mut progress);
    progress.bar.finish_and_clear();
    output::line(&match moved? {
        Moved::Now(report) => format!("moved {} rows to [store.{store}]", report.rows),
        Moved::Before(report) => format!("already moved to [store.{store}] at {}: {} rows", report.at, report.rows),
    })?;
    if config.host.data.join(sprag_embedded::FILE).exists() {
        let data = terminal::safe(&config.host.data.display().to_string());
        let tokens = if config.host.data.join("tokens.json").exists() { " and tokens.json" } else { "" };
        output::line(&format!("next: take engine.db*{tokens} out of {data}, then start the hosts"))?;
    }
    Ok(Exit::Done)
}

/// Writes to stderr.
struct MoveProgress {
    bar: ProgressBar,
    step: String,
    done: u64,
    total: u64,
    reported_at: Instant,
}

impl MoveProgress {
    fn new() -> Self {
        let reported_at = sprag_clock::real::instant();
        Self { bar: ProgressBar::hidden(), step: String::new(), done: 0, total: 0, reported_at }
    }
}

impl ImportProgress for MoveProgress {
    fn begin(&mut self, step: &str, rows: u64) {
        self.bar.finish_and_clear();
        self.step = terminal::one_line(step);
        self.done = 0;
        self.total = rows;
        let template = if rows == 0 { "{msg}" } else { "{bar:30} {pos}/{len} {msg} {eta}" };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        self.bar = ProgressBar::new(rows).with_style(style).with_message(self.step.clone());
        self.bar.tick();
    }

    fn advance(&mut self, rows: u64) {
        self.done += rows;
        self.bar.set_position(self.done);
        if self.reported_at.elapsed() >= REPORT_INTERVAL && self.bar.is_hidden() {
            self.reported_at = sprag_clock::real::instant();
            anstream::eprintln!("working  {}: {} of {}", self.step, self.done, self.total);
        }
    }

    fn verified(&mut self, step: &str, rows: u64) {
        self.bar.finish_and_clear();
        if rows > 0 {
            anstream::eprintln!("{GOOD}verified{GOOD:#} {}: {rows}", terminal::one_line(step));
        }
    }

    fn warn(&mut self, text: &str) {
        self.bar.suspend(|| terminal::warn(text));
    }
}
