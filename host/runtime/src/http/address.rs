//! Reads the destination of a request, and formats it for logs.

use std::fmt;

use hyper::{Uri, http::uri::Scheme};
use sprag_http::connect::Place;

/// Where a request goes; none if its address says something beside a host and a port, such as a user's name.
pub(super) fn place(uri: &Uri) -> Option<Place> {
    let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
    let secure = *uri.scheme()? == Scheme::HTTPS;
    let port = match authority.as_str().strip_prefix(authority.host())? {
        "" if secure => 443,
        "" => 80,
        _ => authority.port_u16()?,
    };
    let host = authority.host();
    let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    Some(Place { host: host.to_owned(), port, secure })
}

/// A place in a line of the log. Never more of the address: what comes after the host may be secret.
pub(super) struct Shown<'p>(pub(super) &'p Place);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Place { host, port, secure } = self.0;
        let (scheme, usual) = if *secure { ("https", 443) } else { ("http", 80) };
        match host.contains(':') {
            true => write!(f, "{scheme}://[{host}]")?,
            false => write!(f, "{scheme}://{host}")?,
        }
        if *port == usual { Ok(()) } else { write!(f, ":{port}") }
    }
}
