//! Builds the blocking HTTP clients.

mod dialer;
mod socket;

use std::{path::PathBuf, time::Duration};

use ureq::{Agent, config::ConfigBuilder, typestate::AgentScope};

use self::dialer::{Dialer, NoLookup};
use crate::{Error, proxy::Proxy, tls};

/// The settings of an agent.
pub struct Builder {
    config: ConfigBuilder<AgentScope>,
    proxy: Option<Proxy>,
}

/// For `http` URLs, which never go through a proxy.
pub fn plain(timeout: Duration) -> Builder {
    let config = Agent::config_builder()
        .proxy(None)
        .http_status_as_error(false)
        // A redirect could lead credentials to another server.
        .max_redirects(0)
        .user_agent("sprag")
        .timeout_global(Some(timeout));
    Builder { config, proxy: None }
}

/// For `https` URLs only. Trusts the system's CA certificates and those in these PEM files.
pub fn secure(timeout: Duration, ca_files: &[PathBuf]) -> Result<Builder, Error> {
    let config = plain(timeout).config.https_only(true).tls_config(tls::agent_config(ca_files)?);
    Ok(Builder { config, proxy: None })
}

impl Builder {
    /// Also accepts `http` URLs.
    pub fn allow_plain(self) -> Self {
        Self { config: self.config.https_only(false), ..self }
    }

    pub fn max_idle_connections(self, count: usize) -> Self {
        Self { config: self.config.max_idle_connections(count).max_idle_connections_per_host(count), ..self }
    }

    /// Sends every request through this proxy, whatever the environment says. A request without TLS then fails.
    pub fn proxy(self, proxy: Proxy) -> Self {
        Self { proxy: Some(proxy), ..self }
    }

    pub fn build(self) -> Agent {
        Agent::with_parts(self.config.build(), Dialer::new(self.proxy), NoLookup)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::tests::{FakeProxy, OPEN, certificate};

    fn agent(proxy: &Proxy) -> Agent {
        secure(Duration::from_secs(60), &[certificate("root.pem")]).unwrap().allow_plain().proxy(proxy.clone()).build()
    }

    #[test]
    fn a_proxy_sees_only_the_destination_and_its_own_credentials() {
        for scheme in ["http", "https"] {
            let fake = FakeProxy::start(scheme, OPEN);
            let agent = agent(&fake.proxy);
            let authority = format!("localhost:{}", fake.proxy.place.port);
            let get = |scheme| agent.get(format!("{scheme}://{authority}/")).header("authorization", "token").call();
            assert!(get("http").unwrap_err().to_string().contains("without TLS cannot be sent through a proxy"));
            assert_eq!(get("https").unwrap().body_mut().read_to_string().unwrap(), "complete");
            let headers = format!("Host: {authority}\r\nUser-Agent: sprag\r\nProxy-Authorization: Basic bWU6cGFec3M=");
            assert_eq!(fake.finish(), format!("CONNECT {authority} HTTP/1.1\r\n{headers}\r\n\r\n"));
        }
    }

    #[test]
    fn a_refusal_names_the_proxy_and_its_status() {
        let fake = FakeProxy::start("http", "HTTP/1.1 403 No\r\nContent-Length: 2\r\n\r\nno");
        let error = agent(&fake.proxy).get(format!("https://{}/", fake.proxy)).call().unwrap_err().to_string();
        assert!(error.ends_with(&format!("the proxy {} refused the connection with HTTP 403 Forbidden", fake.proxy)));
    }

    #[tokio::test]
    async fn a_server_that_does_not_respond_causes_a_timeout_even_inside_a_runtime() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", server.local_addr().unwrap());
        let error = plain(Duration::from_millis(50)).build().get(url).call().unwrap_err();
        assert!(matches!(error, ureq::Error::Timeout(_)), "{error}");
    }

    #[track_caller]
    fn refused(text: Option<&str>, says: &str) {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("authority.pem");
        if let Some(text) = text {
            std::fs::write(&file, text).expect("it can be written");
        }
        let error = secure(Duration::from_secs(1), std::slice::from_ref(&file)).err().expect("refused").to_string();
        assert!(error.contains(&file.display().to_string()) && error.contains(says), "{error}");
    }

    #[test]
    fn a_ca_file_may_be_utf16() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("root.pem");
        let pem = format!("\u{feff}{}", include_str!("../../../tests/tls/root.pem"));
        std::fs::write(&file, pem.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        assert_eq!(crate::tls::load(&[file], false).unwrap().1.len(), 1);
    }

    #[test]
    fn a_file_without_authorities_is_refused_by_its_name() {
        refused(None, "cannot be read as certificates");
        refused(Some("nothing of the kind"), "there is no certificate in it");
        refused(
            Some("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
            "cannot be read as certificates",
        );
    }
}
