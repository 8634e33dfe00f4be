//! The links that sign a browser in to the web console.

use std::net::SocketAddr;

use sprag_server::Server;

/// A link that signs a browser in as the holder of the host's own token. It works once, on this host, for ten minutes.
pub fn owner_link(server: &Server) -> String {
    let tokens = server.tokens().local();
    let (ticket, _) = tokens.ticket(&tokens.host_access());
    sign_in_url(server.address(), &ticket)
}

/// The ticket is a fragment, so it is never sent with a request or logged.
pub(crate) fn sign_in_url(address: SocketAddr, ticket: &str) -> String {
    format!("http://{address}/#ticket={ticket}")
}
