//! Argument structs that the commands and the parser both import. The other commands declare their own.

mod actions;
mod common;
mod handlers;
mod listings;
mod message;
mod project;
mod send;
mod serve;
mod setup;

pub(crate) use actions::{FollowArgs, HandoffCommand, PurgeInboxArgs, ResubmitArgs, SessionArgs, SkipArgs};
pub(crate) use common::{ListArgs, PlainArgs, RequestArgs, WithDefault};
pub(crate) use handlers::{HandlersArgs, HandlersCommand, ReportArgs};
pub(crate) use listings::{
    DeadLettersCommand, EndpointsCommand, EventsCommand, OutboxCommand, ScheduledCommand, TailArgs,
};
pub(crate) use message::{MessageArgs, headers, read_body};
pub(crate) use project::{BuildArgs, Language, NewArgs};
pub(crate) use send::SendArgs;
pub(crate) use serve::{DevArgs, LogFormat, RunArgs};
pub(crate) use setup::{CheckArgs, DoctorArgs, ExplainArgs, SchemaArgs, TopologyArgs, TopologyCommand};
