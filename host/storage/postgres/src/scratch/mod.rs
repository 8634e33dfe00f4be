//! Temporary schemas and databases for `sprag test`.

mod reservation;
mod tables;

pub use reservation::{EmptyScratch, Layout, Scratch, ScratchError};
pub use tables::{PreparedCommit, QueryTransaction, ScratchTables};
