//! The traits of `sprag_transport` and `sprag_engine`, through which the host uses the broker.

mod browse;
mod claim;
mod commit;
mod guarded_send;
mod ingress;
mod note;
mod pending_input;
mod receive;
mod send;
mod steps;
