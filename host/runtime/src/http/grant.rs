//! Where a handler may send requests: its grants `http:HOST` and `http:HOST:PORT`.
//!
//! Without a port it is TLS on 443 and nothing else. With one it is that port, whatever the handler speaks there, because a port speaks one thing.
//! The host `*` stands for any public address, and also takes the port `*`.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use sprag_http::{address::is_public, connect::Place};

use crate::config::HandlerConfig;

const SECURE: u16 = 443;
/// The longest name that DNS has.
const MAX_NAME: usize = 253;

/// What stands after `http:` in a grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpGrant {
    host: Host,
    port: Port,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Port {
    /// 443, with TLS.
    Https,
    Number(u16),
    Any,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    /// In lower case.
    Name(String),
    /// `*.example.com`: every name that ends so. Holds the end with its dot.
    Below(String),
    Address(IpAddr),
    /// `*`: any host, at its public addresses.
    Public,
}

impl FromStr for HttpGrant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('/') {
            let host = text.trim_start_matches('/').split('/').next().unwrap_or_default();
            return Err(format!("expected a host, not a URL: \"http:{host}\""));
        }
        let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((address, rest)) if address.contains(':') => (address, rest),
            _ => text.find(':').map_or((text, ""), |at| text.split_at(at)),
        };
        let port = match port.strip_prefix(':') {
            Some(port) if port.contains(':') => return Err("an IPv6 address must be in brackets".to_owned()),
            Some("*") if host == "*" => Port::Any,
            Some(port) => match port.parse() {
                Ok(port) if port > 0 => Port::Number(port),
                _ => return Err(format!("{port:?} is not a valid port")),
            },
            None if port.is_empty() => Port::Https,
            None => return Err("only a colon and a port may follow the host".to_owned()),
        };
        Ok(Self { host: host.parse()?, port })
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "*" {
            return Ok(Self::Public);
        }
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Self::Address(address.to_canonical()));
        }
        let name = text.strip_prefix("*.").unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
        };
        if name.len() > MAX_NAME || !name.split('.').all(is_label) {
            return Err(format!("{text:?} is not a valid host name (write an international name as \"xn--…\")"));
        }
        // Resolvers take `2130706433` and `127.0x1` for addresses.
        let is_number = |label: &str| match label.strip_prefix("0x") {
            Some(digits) => digits.bytes().all(|digit| digit.is_ascii_hexdigit()),
            None => label.bytes().all(|digit| digit.is_ascii_digit()),
        };
        if name.rsplit('.').next().is_some_and(is_number) {
            return Err(format!("{text:?} is neither a host name nor a complete IP address"));
        }
        match text.starts_with("*.") {
            false => Ok(Self::Name(name)),
            true if name.contains('.') => Ok(Self::Below(format!(".{name}"))),
            true => Err(format!("{text:?} matches every host of a shared domain; \"http:*\" allows all public hosts")),
        }
    }
}

impl HttpGrant {
    fn covers_port(&self, to: &Place) -> bool {
        match self.port {
            Port::Https => to.secure && to.port == SECURE,
            Port::Number(port) => to.port == port,
            Port::Any => true,
        }
    }

    fn allows(&self, to: &Place) -> bool {
        self.covers_port(to)
            && match (&self.host, to.host.parse::<IpAddr>()) {
                (Host::Address(address), Ok(other)) => *address == other.to_canonical(),
                (Host::Name(name), Err(_)) => to.host.eq_ignore_ascii_case(name),
                (Host::Below(end), Err(_)) => {
                    to.host.to_ascii_lowercase().strip_suffix(end).is_some_and(|it| !it.is_empty())
                }
                _ => false,
            }
    }
}

/// The grant that would allow this, as `sprag.toml` has it.
pub(super) struct Wanted<'p>(pub(super) &'p Place);

impl fmt::Display for Wanted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Place { host, port, secure } = self.0;
        match host.contains(':') {
            true => write!(f, "http:[{host}]")?,
            false => write!(f, "http:{}", host.to_ascii_lowercase())?,
        }
        if *secure && *port == SECURE { Ok(()) } else { write!(f, ":{port}") }
    }
}

/// What the grants allow for an origin. It depends on nothing else, so it also holds for a pooled connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// A grant names the host. [`Allowed::leads`] checks its addresses.
    Named,
    /// Only the host's public addresses.
    Public,
}

pub(super) enum Refusal {
    NotGranted,
    NotPublic,
    /// Public hosts are granted, but on other ports.
    PublicPort,
}

/// Everything that one handler may call.
pub(crate) struct Allowed(Vec<HttpGrant>);

impl Allowed {
    pub(crate) fn of(config: &HandlerConfig) -> Result<Self, String> {
        let read = |grant: &str| grant.parse().map_err(|error| format!("the grant \"http:{grant}\": {error}"));
        config
            .grant
            .iter()
            .filter_map(|grant| grant.strip_prefix("http:"))
            .map(read)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(super) fn check(&self, to: &Place) -> Result<Access, Refusal> {
        if self.allows(to) {
            return Ok(Access::Named);
        }
        let mut public_grants = self.0.iter().filter(|grant| grant.host == Host::Public).peekable();
        if public_grants.peek().is_none() {
            return Err(Refusal::NotGranted);
        }
        if !may_be_public(to) {
            return Err(Refusal::NotPublic);
        }
        if public_grants.any(|grant| grant.covers_port(to)) { Ok(Access::Public) } else { Err(Refusal::PublicPort) }
    }

    /// Whether a grant names the host, which `*` does not.
    fn allows(&self, to: &Place) -> bool {
        self.0.iter().any(|grant| grant.allows(to))
    }

    /// Whether a host that is allowed may be found at this address. Who owns a name can let it lead to this machine, or to where a cloud tells
    /// its machines their secrets; that has to be granted as an address. Private networks are where the services of one's own are.
    pub(super) fn leads(&self, to: &Place, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_here = address.is_loopback() && to.is_here();
        is_here || !is_guarded(address) || self.allows(&Place { host: address.to_string(), ..to.clone() })
    }
}

/// The part of the check that needs no lookup, and therefore also applies to a scenario's stubs.
fn may_be_public(to: &Place) -> bool {
    match to.host.strip_suffix('.').unwrap_or(&to.host).parse::<Host>() {
        Ok(Host::Address(address)) => is_public(address),
        Ok(Host::Name(_)) => !to.is_here(),
        _ => false,
    }
}

/// What a name must not lead to by itself.
fn is_guarded(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            // Where machines ask who they are: at Azure (WireServer) and at Alibaba. The others' is a link-local address.
            const TOLD_AT: [Ipv4Addr; 2] = [Ipv4Addr::new(168, 63, 129, 16), Ipv4Addr::new(100, 100, 100, 200)];
            let [first, ..] = address.octets();
            // All of 0.0.0.0/8 is this machine to Linux; from 224 on are groups and what is reserved.
            first == 0 || first >= 224 || address.is_loopback() || address.is_link_local() || TOLD_AT.contains(&address)
        }
        IpAddr::V6(address) => {
            // The same at AWS (fd00:ec2::/32) and at Google.
            const GOOGLE: Ipv6Addr = Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254);
            match address.segments() {
                [0xfd00, 0xec2, ..] => true,
                // A network that only has IPv6 translates these to IPv4 (RFC 6052).
                [0x64, 0xff9b, 0, 0, 0, 0, high, low] => {
                    is_guarded(Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)).into())
                }
                _ => {
                    address.is_loopback()
                        || address.is_unspecified()
                        || address.is_multicast()
                        || address.is_unicast_link_local()
                        || address == GOOGLE
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(grants: &[&str]) -> Allowed {
        let grant = grants.iter().map(|grant| (*grant).to_owned()).collect();
        Allowed::of(&HandlerConfig { grant, ..HandlerConfig::default() }).unwrap()
    }

    /// `https://host:port`, as a handler asks for it.
    fn place(text: &str) -> Place {
        super::super::place(&text.parse().unwrap()).unwrap_or_else(|| panic!("{text}"))
    }

    #[test]
    fn a_grant_allows_what_it_says_and_nothing_else() {
        for (grant, right, wrong) in [
            (
                "http:api.example.com",
                &["https://api.example.com/a", "https://API.example.com:443/"][..],
                &[
                    "http://api.example.com/",
                    "http://api.example.com:443/",
                    "https://api.example.com:8443/",
                    "https://example.com/",
                    "https://x.api.example.com/",
                    "https://api.example.com.evil.org/",
                    "https://api.example.com./",
                ][..],
            ),
            (
                "http:Api.Example.com:8080",
                &["http://api.example.com:8080/", "https://api.example.com:8080/"],
                &["https://api.example.com/", "http://api.example.com/"],
            ),
            (
                "http:*.example.com",
                &["https://a.example.com/", "https://a.b.example.com/"],
                &["https://example.com/", "https://.example.com/", "https://aexample.com/", "http://a.example.com/"],
            ),
            (
                "http:127.0.0.1:9000",
                &["http://127.0.0.1:9000/", "http://[::ffff:127.0.0.1]:9000/"],
                &["http://localhost:9000/", "http://127.1:9000/", "http://2130706433:9000/", "http://0x7f.1:9000/"],
            ),
            ("http:[::1]:9000", &["http://[::1]:9000/", "http://[0:0::1]:9000/"], &["http://localhost:9000/"]),
        ] {
            let allowed = allowed(&["state", grant]);
            for text in right {
                assert!(allowed.allows(&place(text)), "{grant} allows {text}");
            }
            for text in wrong {
                assert!(!allowed.allows(&place(text)), "{grant} does not allow {text}");
            }
        }
    }

    #[test]
    fn what_would_allow_a_place_does() {
        for text in ["https://api.example.com/", "http://API.example.com/", "https://a:8443/", "http://[::1]/"] {
            let place = place(text);
            let grant = Wanted(&place).to_string();
            assert!(allowed(&[&grant]).allows(&place), "{grant} is for {text}");
        }
    }

    #[test]
    fn a_grant_that_names_no_host_is_refused_with_the_reason() {
        for (grant, says) in [
            ("//api.example.com/v1", "\"http:api.example.com\""),
            ("", "not a valid host name"),
            ("*.*", "not a valid host name"),
            ("host:*", "not a valid port"),
            ("*.com", "shared domain"),
            ("a..b", "not a valid host name"),
            ("user@host", "not a valid host name"),
            ("bücher.example", "xn--"),
            ("::1", "brackets"),
            ("[::1]x", "a colon and a port"),
            ("[api.example.com]", "not a valid host name"),
            ("host:0", "not a valid port"),
            ("host:", "not a valid port"),
            ("host:65536", "not a valid port"),
            ("2130706433", "neither a host name"),
            ("127.1", "neither a host name"),
            ("127.0x1", "neither a host name"),
        ] {
            let error = grant.parse::<HttpGrant>().unwrap_err();
            assert!(error.contains(says), "{grant}: {error}");
        }
    }

    #[test]
    fn a_name_does_not_lead_to_this_machine_nor_to_a_clouds_secrets() {
        let to = place("https://api.example.com:9000/");
        let plain = allowed(&["http:api.example.com:9000"]);
        let leads = |allowed: &Allowed, to: &Place, address: &str| allowed.leads(to, address.parse().unwrap());
        for address in [
            "127.0.0.1",
            "127.8.8.8",
            "0.0.0.0",
            "0.0.0.1",
            "169.254.169.254",
            "168.63.129.16",
            "100.100.100.200",
            "224.0.0.1",
            "255.255.255.255",
            "::1",
            "::",
            "::ffff:127.0.0.1",
            "::ffff:169.254.169.254",
            "64:ff9b::a9fe:a9fe",
            "fe80::1",
            "fd00:ec2::254",
            "fd20:ce::254",
            "ff02::1",
        ] {
            assert!(!leads(&plain, &to, address), "{address}");
        }
        for address in ["93.184.216.34", "10.1.2.3", "192.168.0.7", "2606:2800::1", "fd12::1", "64:ff9b::102:304"] {
            assert!(leads(&plain, &to, address), "{address}");
        }
        let literal = allowed(&["http:api.example.com:9000", "http:127.0.0.1:9000", "http:169.254.169.254:80"]);
        assert!(leads(&literal, &to, "127.0.0.1"));
        assert!(!leads(&literal, &to, "169.254.169.254"), "granted, at another port");
        assert!(leads(&plain, &place("http://localhost:9000/"), "::1"));
        assert!(!leads(&plain, &place("http://localhost:9000/"), "169.254.169.254"));
    }
}
