//! One binary for all of them: each would be linked, and much of it compiled, once more. `tests/tests/tidy.rs` checks that every file is here.

#[path = "support/namespace.rs"]
mod namespace;
#[path = "support/nimbus.rs"]
mod nimbus_place;
#[path = "support/place.rs"]
mod place;
#[path = "support/prefixed.rs"]
mod prefixed;
mod support;

mod azure;
mod conformance;
mod connector;
mod crowd;
mod edges;
mod faults;
mod links;
mod locks;
mod nimbus;
mod scans;
mod secure;
mod tokens;
mod topology;
mod trust;
mod websockets;
