//! Speaks to a running host over its API.

pub(crate) mod answer;

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader},
    path::PathBuf,
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use sprag_console::{AUDIT_ERROR, problem::Problem};

use crate::{
    failure::{Exit, Failure},
    hostfile::{self, HostFile},
};

/// Which host to speak to.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct HostArgs {
    /// Host address, such as 127.0.0.1:8080 [default: from the nearest .sprag/host.json]
    #[arg(long, env = "SPRAG_HOST", value_name = "ADDRESS", help_heading = "Host")]
    pub host: Option<String>,
    /// API token. Prefer SPRAG_TOKEN: other users can see arguments [default: from .sprag/host.json]
    #[arg(long, env = "SPRAG_TOKEN", value_name = "TOKEN", hide_env_values = true, help_heading = "Host")]
    pub token: Option<String>,
    /// PEM file with additional CA certificates, for a host behind TLS
    #[arg(long = "ca-file", alias = "authorities", env = "SPRAG_CA_FILE", value_name = "FILE", help_heading = "Host")]
    pub authorities: Option<PathBuf>,
    /// Look for .sprag/host.json in this directory and its parents
    #[arg(long, value_name = "DIR", default_value = ".", help_heading = "Host")]
    pub dir: PathBuf,
}

pub(crate) struct Client {
    agent: ureq::Agent,
    base: String,
    token: String,
    /// For messages: where the address comes from.
    from: String,
}

/// An answer that is read bit by bit.
pub(crate) struct Bytes {
    reader: ureq::BodyReader<'static>,
    length: Option<u64>,
    pub audit_error: Option<String>,
}

impl Bytes {
    /// All of it, and how much that was. Half an answer is an error.
    pub(crate) fn write(&mut self, to: &mut impl io::Write) -> io::Result<u64> {
        let written = io::copy(&mut self.reader, to)?;
        if self.length.is_some_and(|length| length != written) {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the host closed the connection before the end of the response",
            ));
        }
        to.flush().map(|()| written)
    }
}

/// Longer than any answer takes; a long poll asks for at most a minute.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Largest answer that is read.
const LARGEST: u64 = 256 << 20;

impl Client {
    pub(crate) fn connect(args: &HostArgs) -> Result<Self, Failure> {
        let found = HostFile::find(&args.dir);
        let (base, from) = match (&args.host, &found) {
            (Some(host), _) => (url(host), "--host".to_owned()),
            (None, Ok(Some((path, file)))) => (file.address.clone(), path.display().to_string()),
            (None, Ok(None)) => {
                return Err(Failure::new(
                    Exit::TryAgain,
                    "no running host found: there is no .sprag/host.json in this directory or its parents",
                )
                .code("SPR0301")
                .help("start a host with `sprag dev`, or select one with --dir or --host"));
            }
            (None, Err(error)) => {
                return Err(
                    Failure::new(Exit::TryAgain, format!("cannot read the host's address: {error}")).code("SPR0301")
                );
            }
        };
        let token = match (&args.token, found) {
            (Some(token), _) => token.trim_start_matches('\u{feff}').trim().to_owned(),
            (None, Ok(Some((_, file)))) if file.address == base => file.token,
            (None, _) => {
                return Err(Failure::usage(format!("there is no token for {base}"))
                    .code("SPR0302")
                    .help("set SPRAG_TOKEN, or use --dir to select the directory with the host's .sprag/host.json"));
            }
        };
        let ca_file = args.authorities.clone().or_else(|| std::env::var_os("SPRAG_AUTHORITIES").map(PathBuf::from));
        let builder = match is_secure(&base) {
            true => sprag_http::secure(TIMEOUT, ca_file.as_slice()).map_err(|error| {
                Failure::usage(error.to_string()).help("--ca-file must be a PEM file of CA certificates")
            })?,
            false => sprag_http::plain(TIMEOUT),
        };
        Ok(Self { agent: builder.build().into(), base, token, from })
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str, query: &[(&str, String)]) -> Result<T, Failure> {
        let request = self.agent.get(self.url(path, query)).header("authorization", format!("Bearer {}", self.token));
        self.answer(request.call())
    }

    /// What the host sends from now on, event by event, until `take` fails or the host closes the stream.
    pub(crate) fn stream<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
        mut take: impl FnMut(T) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let request = self
            .agent
            .get(self.url(path, query))
            .header("authorization", format!("Bearer {}", self.token))
            .config()
            // It lasts as long as somebody looks.
            .timeout_global(None)
            .build();
        let response = request.call().map_err(|error| self.unreachable(&error))?;
        if !response.status().is_success() {
            return self.answer(Ok(response));
        }
        for line in BufReader::new(response.into_body().into_reader()).lines() {
            let line = line.map_err(|error| self.unreachable(&error.into()))?;
            // The host writes each event as one line; what else comes keeps the connection alive.
            if let Some(data) = line.strip_prefix("data:") {
                take(serde_json::from_str(data).map_err(|error| self.not_understood(&error))?)?;
            }
        }
        Ok(())
    }

    /// What is no JSON, and may be of any size.
    pub(crate) fn bytes(&self, path: &str) -> Result<Bytes, Failure> {
        let request = self.agent.get(self.url(path, &[])).header("authorization", format!("Bearer {}", self.token));
        let request = request.config().timeout_global(None).build();
        let mut response = request.call().map_err(|error| self.unreachable(&error))?;
        if !response.status().is_success() {
            return Err(self.refused(response.status(), &self.text(&mut response)?));
        }
        let audit_error = response.headers().get(AUDIT_ERROR).and_then(|error| error.to_str().ok()).map(str::to_owned);
        let length = response.body().content_length();
        Ok(Bytes { reader: response.into_body().into_reader(), length, audit_error })
    }

    pub(crate) fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        let request = self
            .agent
            .post(self.url(path, query))
            .header("authorization", format!("Bearer {}", self.token))
            .header("idempotency-key", hostfile::random_hex(16));
        self.answer(request.send_json(body))
    }

    /// Gets `path` with the request's fields as the query.
    pub(crate) fn fetch<T: DeserializeOwned>(&self, path: &str, request: &impl Serialize) -> Result<T, Failure> {
        self.get(&with_query(path, request), &[])
    }

    /// Posts the request's fields as a JSON object.
    pub(crate) fn submit<T: DeserializeOwned>(&self, path: &str, request: &impl Serialize) -> Result<T, Failure> {
        self.post(path, &[], &set_fields(request))
    }

    /// Posts a body that may be large, and waits for the response however long it takes.
    pub(crate) fn upload<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
        media_type: &str,
        body: &[u8],
    ) -> Result<T, Failure> {
        let request = self.agent.post(self.url(path, query)).header("authorization", format!("Bearer {}", self.token));
        // Without `Expect`, a host that rejects the token closes the connection mid-upload and its error is lost.
        let request = request.header("content-type", media_type).header("expect", "100-continue");
        self.answer(
            request.config().timeout_global(None).timeout_await_100(Some(Duration::from_secs(10))).build().send(body),
        )
    }

    pub(crate) fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let request = self.agent.delete(self.url(path, &[])).header("authorization", format!("Bearer {}", self.token));
        self.answer(request.call())
    }

    fn answer<T: DeserializeOwned>(
        &self,
        answer: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
    ) -> Result<T, Failure> {
        let mut response = answer.map_err(|error| self.unreachable(&error))?;
        let text = self.text(&mut response)?;
        match response.status().is_success() {
            true => serde_json::from_str(&text).map_err(|error| self.not_understood(&error)),
            false => Err(self.refused(response.status(), &text)),
        }
    }

    fn text(&self, response: &mut ureq::http::Response<ureq::Body>) -> Result<String, Failure> {
        let read = response.body_mut().with_config().limit(LARGEST).read_to_string();
        read.map_err(|error| self.unreachable(&error))
    }

    fn refused(&self, status: ureq::http::StatusCode, text: &str) -> Failure {
        match serde_json::from_str::<Problem>(text) {
            Ok(problem) => problem.into(),
            Err(_) => {
                Failure::failed(format!("the server at {} is not a Sprag host ({status}); check --host", self.base))
                    .code("SPR0303")
            }
        }
    }

    fn not_understood(&self, error: &serde_json::Error) -> Failure {
        Failure::failed(format!(
            "cannot read the response from {}: {error}; use the same Sprag version as the host",
            self.base
        ))
        .code("SPR0303")
    }

    fn unreachable(&self, error: &ureq::Error) -> Failure {
        let text = format!("cannot connect to {} (from {}): {error}", self.base, self.from);
        let help = match is_secure(&self.base) {
            true => "check that the host is running; for a private CA, add --ca-file",
            false => "check that the host is running, or start one with `sprag dev`",
        };
        Failure::new(Exit::TryAgain, text).code("SPR0301").help(help)
    }

    fn url(&self, path: &str, query: &[(&str, String)]) -> String {
        let mut url = format!("{}/api/{path}", self.base);
        for (index, (name, value)) in query.iter().enumerate() {
            url.push(if index == 0 { '?' } else { '&' });
            url.push_str(name);
            url.push('=');
            url.push_str(&encode(value));
        }
        url
    }
}

/// A request's fields, without those that are null, false or empty. These are the defaults, and an older host would
/// reject a field that it does not know. Raw values keep a message's JSON exactly as it was written.
pub(crate) fn set_fields(request: &impl Serialize) -> BTreeMap<String, Box<RawValue>> {
    let json = serde_json::to_string(request).and_then(|text| serde_json::from_str(&text));
    let mut fields: BTreeMap<String, Box<RawValue>> = json.expect("a request is a JSON object");
    fields.retain(|_, value| !matches!(value.get(), "null" | "false" | "[]" | "{}"));
    fields
}

/// The path with the request's fields as its query.
pub(crate) fn with_query(path: &str, request: &impl Serialize) -> String {
    let mut url = path.to_owned();
    for (index, (name, value)) in set_fields(request).iter().enumerate() {
        let text = serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned());
        url += &format!("{}{name}={}", if index == 0 { '?' } else { '&' }, encode(&text));
    }
    url
}

fn url(host: &str) -> String {
    let host = host.trim().trim_end_matches('/');
    if host.contains("://") { host.to_owned() } else { format!("http://{host}") }
}

fn is_secure(base: &str) -> bool {
    base.split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
}

/// A text as one part of a path or query.
pub(crate) fn encode(text: &str) -> String {
    use std::fmt::Write as _;
    text.bytes().fold(String::with_capacity(text.len()), |mut encoded, byte| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
        encoded
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Verb};

    fn parse(line: &str) -> Verb {
        Cli::try_parse_from(line.split(' ')).unwrap().verb
    }

    #[test]
    fn only_the_given_arguments_are_sent() {
        let Verb::Events(events) = parse("sprag events --type false --outcome failed,handoff --id a&b") else {
            panic!()
        };
        assert_eq!(
            with_query("events", &events.list.query),
            "events?id=a%26b&limit=100&outcome=failed%2Chandoff&type=false"
        );
        let Verb::Resubmit(resubmit) = parse("sprag resubmit e1 --again") else { panic!() };
        assert_eq!(serde_json::to_string(&set_fields(&resubmit.request)).unwrap(), r#"{"again":true}"#);
    }
}
