//! The runtime with real components: guests from `guests/test`, built by `guests/test/build`.

#![expect(clippy::unwrap_used, reason = "helpers of tests, where a panic is the answer")]

mod cache;
mod capabilities;
mod contract;
mod draws;
mod ends;
mod fake_network;
mod features;
mod http;
mod http_import;
mod http_pool;
mod http_public;
mod http_responses;
mod isolation;
mod load;
mod pool;
mod refusals;
mod registry;
mod reload;
mod replay;
mod restore;
mod speculation;
mod state;
mod support;
mod variables;
mod workflow_tasks;
