//! Migrations of handlers' tables: reading the SQL files and comparing them with a database's history.
//!
//! Each store with SQL has a `migrate_next` function. Under a lock, it reads the history, calls [`pending`], applies
//! the first of those and returns them all. Before the first call, [`baseline_rows`] says which files to skip.
//!
//! Start at `files`, which finds each `migration`. `script` turns its file into SQL, with `directives` and the `lexer`.

mod baseline;
mod dialect;
mod directives;
mod error;
mod file_names;
mod files;
mod lexer;
mod migration;
mod reach;
mod script;
mod source;

pub use baseline::{Baseline, baseline_rows};
pub use dialect::Dialect;
pub use error::MigrationError;
pub use files::{Directory, load};
pub use migration::{History, LOCK_TIMEOUT, Migration, pending};
pub use reach::{Reach, Scope};
pub use script::{Script, Step, StepKind};
