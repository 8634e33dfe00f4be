//! One webhook request, and what its answer means. Blocking: it runs where that is allowed.

use std::{fmt, path::PathBuf, time::Duration};

use sprag_core::time::Timestamp;
use ureq::{
    Agent,
    http::{Uri, header},
};

use crate::{signature::Secret, told::Told};

/// What an answer says is not read; so much of it is taken so that its connection can be used again.
const MOST_BYTES: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot load `ca_files`: {0}")]
    Authorities(#[from] sprag_http::Error),
}

/// Where a webhook goes. Shown without its path, which may hold what only its owner should know.
#[derive(Clone)]
pub struct Address(Uri);

impl Address {
    /// The error says nothing of the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let uri: Uri =
            text.parse().map_err(|_| "the value is not an address such as https://alerts.example.com/sprag")?;
        if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host().is_none_or(str::is_empty) {
            return Err("the value is not an address such as https://alerts.example.com/sprag");
        }
        if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
            return Err("the URL must not contain a user name or password; the signature authenticates requests");
        }
        Ok(Self(uri))
    }

    /// Whether somebody on the way could read what is told.
    pub fn is_open(&self) -> bool {
        let host = self.0.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_here =
            host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
        self.is_plain() && !is_here
    }

    fn is_plain(&self) -> bool {
        self.0.scheme_str() == Some("http")
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let authority = self.0.authority().map(|it| it.as_str()).unwrap_or_default();
        write!(f, "{}://{authority}", self.0.scheme_str().unwrap_or_default())
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why a try failed.
#[derive(Debug, Clone)]
pub(crate) struct Fault {
    pub(crate) text: String,
    /// How long the other side wants to be left alone.
    pub(crate) retry_after: Option<Duration>,
}

impl Fault {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), retry_after: None }
    }
}

/// The way to one webhook.
pub(crate) struct Post {
    agent: Agent,
    address: Address,
    secrets: Vec<Secret>,
    timeout: Duration,
}

impl Post {
    pub(crate) fn new(
        address: Address,
        secrets: Vec<Secret>,
        timeout: Duration,
        extra: &[PathBuf],
    ) -> Result<Self, Error> {
        let builder = match address.is_plain() {
            true => sprag_http::plain(timeout),
            false => sprag_http::secure(timeout, extra)?,
        };
        Ok(Self { agent: builder.build(), address, secrets, timeout })
    }

    /// Any answer of 200 to 299 says that it was taken.
    pub(crate) fn run(&self, told: &Told, at: Timestamp) -> Result<(), Fault> {
        let seconds = at.0.div_euclid(1_000);
        let signatures: Vec<String> =
            self.secrets.iter().map(|secret| secret.sign(&told.id, seconds, &told.body)).collect();
        let request = self
            .agent
            .post(&self.address.0)
            .header(header::CONTENT_TYPE, "application/json")
            .header("webhook-id", &told.id)
            .header("webhook-timestamp", seconds.to_string())
            .header("webhook-signature", signatures.join(" "));
        let mut response = request.send(told.body.as_slice()).map_err(|error| {
            Fault::new(match error {
                ureq::Error::Timeout(_) => format!("no response within {:?}", self.timeout),
                other => other.to_string(),
            })
        })?;
        let status = response.status();
        let retry_after = response.headers().get(header::RETRY_AFTER).and_then(|it| it.to_str().ok());
        // A date instead of seconds is rare, and then the usual pause does.
        let retry_after = retry_after.and_then(|text| text.trim().parse().ok()).map(Duration::from_secs);
        // The status has said it all; a body that breaks off costs only the connection.
        let _ = response.body_mut().with_config().limit(MOST_BYTES).read_to_vec();
        if status.is_success() {
            return Ok(());
        }
        let more = if status.is_redirection() { ", and redirects are not followed" } else { "" };
        Err(Fault { text: format!("the receiver returned HTTP {}{more}", status.as_u16()), retry_after })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_shown_without_its_path() {
        let address = Address::parse("https://alerts.example.com:8443/hooks/t0ken?key=t0ken").expect("an address");
        assert_eq!(format!("{address} {address:?}"), "https://alerts.example.com:8443 https://alerts.example.com:8443");
        assert!(!address.is_open());
    }

    #[test]
    fn what_is_open_is_known() {
        for (text, is_open) in [
            ("http://127.0.0.1:9000/x", false),
            ("http://localhost", false),
            ("http://[::1]:9000/", false),
            ("http://alerts/", true),
            ("http://10.0.0.1/", true),
            ("https://alerts/", false),
        ] {
            assert_eq!(Address::parse(text).expect(text).is_open(), is_open, "{text}");
        }
    }

    #[test]
    fn other_addresses_are_refused_and_not_shown() {
        for text in ["", "alerts.example.com/t0ken", "ftp://alerts/t0ken", "https://me:t0ken@alerts/", "https:///t0ken"]
        {
            let error = Address::parse(text).expect_err(text);
            assert!(!error.contains("t0ken"), "{error}");
        }
    }
}
