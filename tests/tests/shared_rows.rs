//! Sessions that share rows get the same results on every engine.
//!
//! The handler is `guests/workflows/rust`, which performs the actions in each message's body.

mod contention;
mod fixture;
mod money;
mod tenants;
