//! Types and pure logic that the PostgreSQL and SQL Server dialects both build on. No SQL is executed here.

pub(crate) mod check;
pub(crate) mod fault;
pub(crate) mod fence;
pub(crate) mod plan;
pub(crate) mod retention;
pub(crate) mod row;
pub(crate) mod schema;
pub(crate) mod text;
pub(crate) mod write;
