//! The hosts that `NO_PROXY` lists. Names are never resolved, so a network matches only a literal address.

use std::net::IpAddr;

use ipnet::IpNet;

use super::url::is_host_name;

#[derive(Debug, Default)]
pub(super) struct Bypass(Vec<Entry>);

#[derive(Debug, PartialEq, Eq)]
enum Entry {
    All,
    /// The name and all names below it.
    Domain(String),
    Network(IpNet),
    /// `*.example.com`. curl has no wildcards, but existing configurations may use this one and the next.
    Suffix(String),
    /// `10.*`
    Prefix(String),
    Ignored(String),
}

impl Bypass {
    pub(super) fn parse(list: &str) -> Self {
        let entries = list.split(|it: char| it == ',' || it.is_whitespace()).filter(|entry| !entry.is_empty());
        Self(entries.map(|entry| Entry::parse(entry).unwrap_or_else(|| Entry::Ignored(entry.to_owned()))).collect())
    }

    pub(super) fn contains(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok();
        self.0.iter().any(|entry| match entry {
            Entry::All => true,
            Entry::Domain(domain) => host.strip_suffix(domain).is_some_and(|it| it.is_empty() || it.ends_with('.')),
            Entry::Network(network) => address.is_some_and(|address| network.contains(&address)),
            Entry::Suffix(suffix) => host.ends_with(suffix),
            Entry::Prefix(prefix) => host.starts_with(prefix),
            Entry::Ignored(_) => false,
        })
    }

    pub(super) fn contains_all(&self) -> bool {
        self.0.contains(&Entry::All)
    }

    /// The entries that can match no host, without any credentials that a misplaced URL has.
    pub(super) fn ignored(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|entry| match entry {
            Entry::Ignored(text) => text.rsplit('@').next(),
            _ => None,
        })
    }
}

impl Entry {
    fn parse(text: &str) -> Option<Self> {
        if text == "*" {
            return Some(Self::All);
        }
        if let Ok(address) = text.parse::<IpAddr>() {
            return Some(Self::Network(address.into()));
        }
        if let Ok(network) = text.parse::<IpNet>() {
            // curl does not read /0 as every address.
            return (network.prefix_len() > 0).then_some(Self::Network(network));
        }
        let text = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if let Some(suffix) = text.strip_prefix('*') {
            return is_host_name(suffix).then(|| Self::Suffix(suffix.to_owned()));
        }
        if let Some(prefix) = text.strip_suffix('*') {
            return is_host_name(prefix).then(|| Self::Prefix(prefix.to_owned()));
        }
        let domain = text.strip_prefix('.').unwrap_or(&text);
        let is_partial_address = domain.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        (is_host_name(domain) && !is_partial_address).then(|| Self::Domain(domain.to_owned()))
    }
}
