//! What whole-program tests and the benchmark share.

pub mod collector;
pub mod flow;
pub mod gate;
pub mod host;
pub mod host_group;
pub mod ledger;
pub mod machine;
pub mod orders;
pub mod proxy;
pub mod random;
pub mod receiver;
pub mod service;
pub mod upgrade;
