//! The API on the AMQP ports, so that one connection string serves all of an SDK's clients.
//!
//! *Invariant:* an AMQP port answers only the requests that the administration port would answer.

use std::{future::ready, net::IpAddr};

use axum::Router;
use sprag_embedded::Engine;

use super::{
    refusal::Refusal,
    server::{ServerConfig, guarded_router},
};
use crate::access::Access;

/// How a client reached an AMQP port.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Channel {
    /// The address that the port is bound to.
    pub(crate) listener: IpAddr,
    /// The address that the client connected to.
    pub(crate) local: IpAddr,
    pub(crate) is_tls: bool,
}

/// The administration port's address and router.
pub(crate) struct SharedPort {
    address: IpAddr,
    router: Router,
}

impl SharedPort {
    pub(crate) fn new(config: &ServerConfig, engine: Engine, access: Access) -> Self {
        Self { address: config.listen.ip(), router: guarded_router(engine, access, config.names.as_slice().into()) }
    }
}

/// The API for one connection, or a router that explains why the connection cannot use it.
pub(crate) fn router_for(port: Option<&SharedPort>, channel: Option<Channel>) -> Router {
    let allowed = match port.zip(channel) {
        Some((port, channel)) => check(port.address, channel).map(|()| port.router.clone()),
        None => Err("The administration API is off; enable it with `administration` in [embedded]"),
    };
    allowed.unwrap_or_else(|reason| Router::new().fallback(move || ready(Refusal::Forbidden(reason))))
}

fn check(administration: IpAddr, channel: Channel) -> Result<(), &'static str> {
    let local = channel.local.to_canonical();
    let covers_all = administration.is_unspecified() && (administration.is_ipv6() || local.is_ipv4());
    // A client on this machine can reach any of its addresses.
    if !(local.is_loopback() || local == administration || covers_all) {
        return Err("The administration API is not served on this address; see `administration` in [embedded]");
    }
    let is_private = administration.is_loopback() && channel.listener.is_loopback();
    if !channel.is_tls && !is_private {
        return Err("Plain HTTP needs `listen` and `administration` in [embedded] on loopback; use HTTPS");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_amqp_port_does_not_publish_the_api() {
        for (administration, local, is_allowed) in [
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "::ffff:127.0.0.1", true),
            ("127.0.0.1", "192.0.2.1", false),
            ("192.0.2.1", "::ffff:192.0.2.1", true),
            ("192.0.2.1", "192.0.2.2", false),
            ("0.0.0.0", "192.0.2.1", true),
            ("0.0.0.0", "2001:db8::1", false),
            ("::", "2001:db8::1", true),
        ] {
            let channel = Channel { listener: "::".parse().unwrap(), local: local.parse().unwrap(), is_tls: true };
            assert_eq!(check(administration.parse().unwrap(), channel).is_ok(), is_allowed, "{administration} {local}");
        }
    }
}
