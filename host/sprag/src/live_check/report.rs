//! Collects and prints the results of a live check's steps.

use std::io::Write as _;

use sprag_assembly::terminal::{self, BAD, GOOD, WAITING};

pub(super) type StepError = Box<dyn std::error::Error + Send + Sync>;

/// The result of one step for one endpoint.
pub(crate) struct StepResult {
    /// `ok`, `skipped` or `error`.
    pub level: &'static str,
    pub step: &'static str,
    pub text: String,
}

/// The results for the endpoints that share one check.
pub(super) struct CheckReport<'a> {
    pub subject: String,
    pub print: bool,
    pub results: &'a mut Vec<StepResult>,
}

impl CheckReport<'_> {
    pub(super) fn add(&mut self, level: &'static str, step: &'static str, text: &str) {
        let style = match level {
            "ok" => GOOD,
            "error" => BAD,
            _ => WAITING,
        };
        self.print(&format!("  {style}{level:7}{style:#} {step:9} {}", terminal::safe(text)));
        self.results.push(StepResult { level, step, text: format!("{}: {text}", self.subject) });
    }

    pub(super) fn print(&self, line: &str) {
        if self.print {
            // A closed pipe or terminal must not prevent the cleanup.
            _ = writeln!(anstream::stdout(), "{line}");
        }
    }
}
