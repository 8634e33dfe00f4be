//! One binary for all of them: each would be linked, and much of it compiled, once more. `tests/tests/tidy.rs` checks that every file is here.

mod amqp_administration;
mod applications;
mod backup;
mod bad_input;
mod bounded_searches;
mod console;
mod dev_loop;
mod entities;
mod exchange;
mod features;
mod flows;
mod forget;
mod forwarding;
mod git_ignore;
mod http;
mod inboxes;
mod ingress;
mod limits;
mod masked_errors;
mod memory;
mod migrations;
mod pause;
mod query;
mod replay;
mod requesters;
mod reserved_ids;
mod retried_sends;
mod safe_defaults;
mod saved_input;
mod scenario_sql;
mod schedules;
mod service_handlers;
mod session_detail;
mod shared_rows;
mod short_form;
mod stalls;
mod state;
mod storage;
mod telemetry;
mod tokens;
mod upgrade;

// These modules are tiers, which CONTRIBUTING.md explains. The files above belong to `process`.
#[path = "."]
mod core {
    pub(crate) mod calls;
    pub(crate) mod compatibility;
    pub(crate) mod crash;
    pub(crate) mod platforms;
    pub(crate) mod reload;
    pub(crate) mod tidy;
    pub(crate) mod walk;
}

#[path = "."]
mod builds {
    pub(crate) mod demo;
    pub(crate) mod environment;
    pub(crate) mod first_handler;
    pub(crate) mod repositories;
}

#[path = "."]
mod services {
    pub(crate) mod azure;
    pub(crate) mod bank;
    pub(crate) mod clock_skew;
    pub(crate) mod cluster;
    pub(crate) mod crash_limit;
    pub(crate) mod deploy;
    pub(crate) mod deploys;
    pub(crate) mod entra;
    pub(crate) mod failover;
    pub(crate) mod hosts;
    pub(crate) mod interop;
    pub(crate) mod live_check;
    pub(crate) mod nimbus;
    pub(crate) mod otlp;
    pub(crate) mod outage;
    pub(crate) mod outbox;
    pub(crate) mod payment_inbox;
    pub(crate) mod poolers;
    pub(crate) mod postgres_tls;
    pub(crate) mod proxies;
    pub(crate) mod publishing;
    pub(crate) mod rabbitmq;
    pub(crate) mod repair;
    pub(crate) mod scenarios;
    pub(crate) mod strange_state;
    pub(crate) mod topology;
    pub(crate) mod versions;
    pub(crate) mod webhooks;
    pub(crate) mod workflows;
}
