//! One binary for all of them: each would be linked, and much of it compiled, once more. `tests/tests/tidy.rs` checks that every file is here.

mod support;

mod administration;
mod administration_server;
mod cases;
mod clients;
mod crowd;
mod idle;
mod lifetimes;
mod links;
mod logins;
mod rule_values;
mod shared_port;
mod strict;
mod websockets;
