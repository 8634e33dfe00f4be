//! Types and pure logic that the PostgreSQL and SQL Server dialects both build on. No SQL is executed here.

pub mod action;
pub mod check;
pub mod fault;
pub mod fence;
pub mod plan;
pub mod retention;
pub mod row;
pub mod schema;
pub mod text;
pub mod write;
