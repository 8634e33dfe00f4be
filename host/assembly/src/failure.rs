//! The error with which a host or a command ends, and the exit codes.

use sprag_config::ConfigError;

use crate::terminal;

/// The code of [`Failure::needs_upgrade`].
pub const NEEDS_UPGRADE: &str = "SPR0409";

/// Exit codes. Scripts depend on their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Done = 0,
    /// `check` found errors, an action was refused, or a host did not stop cleanly.
    Failed = 1,
    Usage = 2,
    /// Another process holds the data directory.
    DataHeld = 73,
    /// The host is unreachable, or has not finished yet.
    TryAgain = 75,
    Configuration = 78,
}

/// An error as the user sees it.
#[derive(Debug, Clone)]
pub struct Failure {
    pub exit: Exit,
    pub text: String,
    pub code: Option<String>,
    /// How to fix it.
    pub help: Option<String>,
}

pub type Outcome = Result<Exit, Failure>;

impl Failure {
    pub fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into(), code: None, help: None }
    }

    pub fn failed(text: impl Into<String>) -> Self {
        Self::new(Exit::Failed, text)
    }

    pub fn usage(text: impl Into<String>) -> Self {
        Self::new(Exit::Usage, text)
    }

    pub fn code(mut self, code: &str) -> Self {
        self.code = Some(code.to_owned());
        self
    }

    pub fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// A store has data of an earlier release, or its upgrade has not finished.
    pub fn needs_upgrade(text: impl Into<String>) -> Self {
        Self::new(Exit::Configuration, text).code(NEEDS_UPGRADE).help(
            "rebuild the handlers and run `sprag upgrade`, which reports what will happen; then stop all hosts, back \
             up any PostgreSQL or SQL Server store, and run `sprag upgrade --apply --yes`",
        )
    }

    /// Prints the error and its help on stderr.
    pub fn report(&self) {
        let error = terminal::ERROR;
        let code = self.code.as_ref().map(|code| format!(" [{code}]")).unwrap_or_default();
        anstream::eprintln!("{error}error:{error:#} {}{code}", terminal::error_text(&self.text));
        if let Some(help) = &self.help {
            anstream::eprintln!("  {}", terminal::safe(help));
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        let code = error.findings.first().map_or("SPR0101", |finding| finding.code);
        Self::new(Exit::Configuration, error.to_string()).help(format!("sprag explain {code}"))
    }
}
