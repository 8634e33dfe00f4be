//! Chooses the proxy for a connection from the environment, by curl's rules. `tests/proxies/cases.json` lists them.
//!
//! Unlike curl, it never chooses a proxy for plain HTTP, whose tokens the proxy could read, or for loopback.
//!
//! The matchers of ureq and hyper-util connect directly if they cannot parse a value, which includes valid ones such as
//! a password with `^`. Both also prefer upper-case names, and let an empty variable hide the other spelling.

mod bypass;
#[cfg(test)]
mod tests;
pub(crate) mod tunnel;
mod url;

use std::ffi::OsString;

use self::bypass::Bypass;
pub use self::{
    tunnel::ProxyError,
    url::{Proxy, UrlError},
};
use crate::place::Place;

/// In order of precedence.
const PROXY_VARIABLES: [&str; 4] = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];
const BYPASS_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];
const PLAIN_PROXY_VARIABLES: [&str; 2] = ["http_proxy", "HTTP_PROXY"];

/// Never repeats the value, which may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{variable} is not a valid proxy URL: {problem}")]
pub struct InvalidVariable {
    pub variable: &'static str,
    pub problem: UrlError,
}

/// The proxy settings of an environment. The default has no proxy.
#[derive(Debug, Default)]
pub struct Settings {
    proxy: Option<Result<Proxy, InvalidVariable>>,
    bypass: Bypass,
    warnings: Vec<String>,
}

impl Settings {
    pub fn from_env() -> Self {
        Self::read(|name| std::env::var_os(name))
    }

    fn read(lookup: impl Fn(&str) -> Option<OsString>) -> Self {
        let first_set = |names: &[&'static str]| {
            names.iter().find_map(|name| Some((*name, lookup(name).filter(|value| !value.is_empty())?)))
        };
        let mut settings = Self::default();
        let Some((variable, value)) = first_set(&PROXY_VARIABLES) else {
            if let Some((variable, _)) = first_set(&PLAIN_PROXY_VARIABLES) {
                settings.warnings.push(format!("{variable} is ignored; set HTTPS_PROXY to send HTTPS through a proxy"));
            }
            return settings;
        };
        let proxy = value.to_str().ok_or(UrlError::Encoding).and_then(Proxy::parse);
        settings.proxy = Some(proxy.map_err(|problem| InvalidVariable { variable, problem }));
        if let Some((variable, value)) = first_set(&BYPASS_VARIABLES) {
            settings.bypass = Bypass::parse(&value.to_string_lossy());
            let advice = "write a name, an IP address or a network such as 10.0.0.0/8, without a scheme or port";
            for entry in settings.bypass.ignored() {
                settings.warnings.push(format!("{entry:?} in {variable} matches no host; {advice}"));
            }
        }
        settings
    }

    /// The proxy for a connection, or `None` to connect directly. An invalid value never leads to a direct connection.
    pub fn proxy_for(&self, to: &Place) -> Result<Option<&Proxy>, InvalidVariable> {
        if !to.secure || to.is_here() || self.bypass.contains(&to.host) {
            return Ok(None);
        }
        self.proxy.as_ref().map(|proxy| proxy.as_ref().map_err(Clone::clone)).transpose()
    }

    /// Fails if [`Self::proxy_for`] can fail.
    pub fn validate(&self) -> Result<(), InvalidVariable> {
        match &self.proxy {
            Some(Err(invalid)) if !self.bypass.contains_all() => Err(invalid.clone()),
            _ => Ok(()),
        }
    }

    /// Describes the settings that have no effect.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

impl From<Proxy> for Settings {
    fn from(proxy: Proxy) -> Self {
        Self { proxy: Some(Ok(proxy)), ..Self::default() }
    }
}
