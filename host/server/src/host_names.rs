//! Checks a request's host name. Another site can make a browser send requests here under that site's name (DNS
//! rebinding).

use std::net::SocketAddr;

use axum::http::{HeaderMap, Uri, header};

use crate::problem::{Problem, WRONG_HOST};

const LOOPBACK_NAMES: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

pub(crate) struct HostNames {
    address: SocketAddr,
    configured: Vec<String>,
}

impl HostNames {
    pub(crate) fn new(address: SocketAddr, configured: Vec<String>) -> Self {
        Self { address, configured }
    }

    /// Whether only this machine can call the server.
    pub(crate) fn is_loopback_only(&self) -> bool {
        self.configured.is_empty()
    }

    pub(crate) fn accepts(&self, headers: &HeaderMap, uri: &Uri) -> bool {
        let authority = headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok())
            .or_else(|| uri.authority().map(|authority| authority.as_str()));
        let Some(authority) = authority else { return false };
        let name = authority
            .rsplit_once(':')
            .filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()))
            .map_or(authority, |(name, _)| name);
        // An IPv6 address has brackets in the header, but not in the configuration.
        let bare = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
        // A configured name is accepted with any port, because a proxy has its own.
        if self.configured.iter().any(|configured| configured.eq_ignore_ascii_case(bare)) {
            return true;
        }
        let port = self.address.port();
        let has_port = authority[name.len()..].strip_prefix(':').map_or(port == 80, |given| given.parse() == Ok(port));
        has_port
            && (LOOPBACK_NAMES.iter().any(|loopback| name.eq_ignore_ascii_case(loopback))
                || bare.parse() == Ok(self.address.ip()))
    }

    pub(crate) fn refusal(&self) -> Problem {
        let detail = format!("the Host header does not match {}; add the host name to `console_names`", self.address);
        Problem::new(WRONG_HOST, detail)
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn another_host_name_is_refused() {
        let address = "127.0.0.1:8080".parse().expect("an address");
        let hosts = HostNames::new(address, vec!["sprag.example".to_owned(), "fd00::7".to_owned()]);
        let named = |host: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, HeaderValue::from_static(host));
            hosts.accepts(&headers, &Uri::from_static("/"))
        };
        assert!(named("127.0.0.1:8080") && named("LOCALHOST:8080") && named("[::1]:8080"));
        assert!(named("sprag.example") && named("Sprag.Example:443") && !named("sprag.example.evil:443"));
        assert!(named("[fd00::7]:8080") && named("[fd00::7]") && !named("[fd00::8]:8080"));
        assert!(
            !named("evil.example:8080")
                && !named("127.0.0.1:8081")
                && !named("127.0.0.1")
                && !named("127.0.0.1:8080.evil.example")
        );
        assert!(!hosts.accepts(&HeaderMap::new(), &Uri::from_static("/")), "no host at all");
    }
}
