//! Reads text and JSON as editors, shells and other programs save them.

pub mod json;
pub mod text;
