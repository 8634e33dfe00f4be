//! Resolves each section of the file into its settings, and reports keys that do not fit together.

mod circuit;
pub(crate) mod endpoint;
pub(crate) mod entities;
pub(crate) mod handler;
mod handler_env;
pub(crate) mod handler_service;
pub(crate) mod host;
pub(crate) mod identity;
pub(crate) mod ingress;
mod kafka;
mod limits;
pub(crate) mod rabbitmq;
mod retry;
mod routing_keys;
pub(crate) mod schedule;
mod schema_registry;
pub(crate) mod servicebus;
mod source;
pub(crate) mod sql_addresses;
pub(crate) mod store;
pub(crate) mod telemetry;
pub(crate) mod tracking;
pub(crate) mod webhook;
