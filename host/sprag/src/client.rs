//! Speaks to a running host over its API.

pub(crate) mod answer;
mod problem;

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader},
    path::PathBuf,
    time::Duration,
};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use sprag_api::{Paged, view::Listing};
use sprag_assembly::{
    failure::{Exit, Failure},
    hostfile::{self, HostFile},
};
use sprag_console::AUDIT_ERROR;
use sprag_http::proxy::{InvalidVariable, ProxyError};
use sprag_server::problem::Problem;
use ureq::{Body, RequestBuilder, http::Response};

use crate::output;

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
    #[arg(long = "ca-file", env = "SPRAG_CA_FILE", value_name = "FILE", help_heading = "Host")]
    pub ca_file: Option<PathBuf>,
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
    post_timeout: Option<Duration>,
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
        let builder = match is_secure(&base) {
            true => sprag_http::secure(TIMEOUT, args.ca_file.as_slice()).map_err(|error| {
                Failure::usage(error.to_string()).help("--ca-file must be a PEM file of CA certificates")
            })?,
            false => sprag_http::plain(TIMEOUT),
        };
        Ok(Self { agent: builder.build(), base, token, from, post_timeout: Some(TIMEOUT) })
    }

    /// For a change whose duration grows with the stored data.
    pub(crate) fn without_timeout(self) -> Self {
        Self { post_timeout: None, ..self }
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.answer(self.authorize(self.agent.get(self.url(path))).call())
    }

    /// Gets `path` with the request's fields as the query.
    pub(crate) fn fetch<T: DeserializeOwned>(&self, path: &str, request: &impl Serialize) -> Result<T, Failure> {
        self.get(&with_query(path, request))
    }

    /// Fetches a listing's pages on demand. A page that scanned many rows can be empty without being the last.
    pub(crate) fn pages<F: clap::Args + Serialize, T: DeserializeOwned>(
        &self,
        path: &str,
        query: Paged<F>,
    ) -> impl Iterator<Item = Result<Listing<T>, Failure>> {
        let mut next = Some(query);
        std::iter::from_fn(move || {
            let mut query = next.take()?;
            let page = self.fetch::<Listing<T>>(path, &query);
            query.page.after = page.as_ref().ok().and_then(|page| page.next.clone());
            next = query.page.after.is_some().then_some(query);
            Some(page)
        })
    }

    /// What the host sends from now on, event by event, until `take` fails or the host closes the stream.
    pub(crate) fn stream<T: DeserializeOwned>(
        &self,
        path: &str,
        mut take: impl FnMut(T) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for line in BufReader::new(self.bytes(path)?.reader).lines() {
            let line = line.map_err(|error| self.unreachable(&error.into()))?;
            // The host writes each event as one line; what else comes keeps the connection alive.
            if let Some(data) = line.strip_prefix("data:") {
                take(self.parse(data)?)?;
            }
        }
        Ok(())
    }

    /// Gets a response of any size and duration.
    pub(crate) fn bytes(&self, path: &str) -> Result<Bytes, Failure> {
        let request = self.authorize(self.agent.get(self.url(path))).config().timeout_global(None).build();
        let response = self.require_success(request.call())?;
        let audit_error = response.headers().get(AUDIT_ERROR).and_then(|error| error.to_str().ok()).map(str::to_owned);
        let length = response.body().content_length();
        Ok(Bytes { reader: response.into_body().into_reader(), length, audit_error })
    }

    pub(crate) fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, Failure> {
        let request =
            self.authorize(self.agent.post(self.url(path))).config().timeout_global(self.post_timeout).build();
        self.answer(request.header("idempotency-key", hostfile::random_hex(16)).send_json(body))
    }

    /// Posts the request's fields as a JSON object, and warns if the host could not write the audit log.
    pub(crate) fn submit<T: DeserializeOwned>(&self, path: &str, request: &impl Serialize) -> Result<T, Failure> {
        #[derive(Deserialize)]
        struct Audit {
            audit_error: Option<String>,
        }
        let response: Box<RawValue> = self.post(path, &set_fields(request))?;
        output::unaudited(self.parse::<Audit>(response.get())?.audit_error.as_deref());
        self.parse(response.get())
    }

    /// Posts a body that may be large, and waits for the response however long it takes.
    pub(crate) fn upload<T: DeserializeOwned>(&self, path: &str, media_type: &str, body: &[u8]) -> Result<T, Failure> {
        let request = self.authorize(self.agent.post(self.url(path)));
        // Without `Expect`, a host that rejects the token closes the connection mid-upload and its error is lost.
        let request = request.header("content-type", media_type).header("expect", "100-continue");
        self.answer(
            request.config().timeout_global(None).timeout_await_100(Some(Duration::from_secs(10))).build().send(body),
        )
    }

    pub(crate) fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.answer(self.authorize(self.agent.delete(self.url(path))).call())
    }

    fn authorize<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        request.header("authorization", format!("Bearer {}", self.token))
    }

    fn answer<T: DeserializeOwned>(&self, response: Result<Response<Body>, ureq::Error>) -> Result<T, Failure> {
        self.parse(&self.text(&mut self.require_success(response)?)?)
    }

    fn require_success(&self, response: Result<Response<Body>, ureq::Error>) -> Result<Response<Body>, Failure> {
        let mut response = response.map_err(|error| self.unreachable(&error))?;
        let status = response.status();
        if status.is_success() { Ok(response) } else { Err(self.refused(status, &self.text(&mut response)?)) }
    }

    fn text(&self, response: &mut Response<Body>) -> Result<String, Failure> {
        let read = response.body_mut().with_config().limit(LARGEST).read_to_string();
        read.map_err(|error| self.unreachable(&error))
    }

    fn refused(&self, status: ureq::http::StatusCode, text: &str) -> Failure {
        match serde_json::from_str::<Problem>(text) {
            Ok(problem) => problem::to_failure(problem),
            Err(_) => {
                Failure::failed(format!("the server at {} is not a Sprag host ({status}); check --host", self.base))
                    .code("SPR0303")
            }
        }
    }

    fn parse<T: DeserializeOwned>(&self, json: &str) -> Result<T, Failure> {
        serde_json::from_str(json).map_err(|error| {
            let advice = "use the same Sprag version as the host";
            Failure::failed(format!("cannot read the response from {}: {error}; {advice}", self.base)).code("SPR0303")
        })
    }

    fn unreachable(&self, error: &ureq::Error) -> Failure {
        let cause = match error {
            ureq::Error::Io(error) => error.get_ref(),
            _ => None,
        };
        if let Some(invalid) = cause.and_then(|cause| cause.downcast_ref::<InvalidVariable>()) {
            return invalid.clone().into();
        }
        if matches!(error, ureq::Error::Timeout(ureq::Timeout::Global)) {
            let text = format!("no response from {} (from {}) within {TIMEOUT:?}", self.base, self.from);
            let help =
                "check the address; if the host is only busy, it may still finish the request: see `sprag audit`";
            return Failure::new(Exit::TryAgain, text).code("SPR0301").help(help);
        }
        let text = format!("cannot connect to {} (from {}): {error}", self.base, self.from);
        let help = match is_secure(&self.base) {
            true if cause.is_some_and(|cause| cause.is::<ProxyError>()) => {
                "check HTTPS_PROXY, or add the host to NO_PROXY to connect directly"
            }
            true => "check that the host is running; for a private CA, add --ca-file",
            false => "check that the host is running, or start one with `sprag dev`",
        };
        Failure::new(Exit::TryAgain, text).code("SPR0301").help(help)
    }

    fn url(&self, path: &str) -> String {
        format!("{}/api/{path}", self.base)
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
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Command};

    fn parse(line: &str) -> Command {
        Cli::try_parse_from(line.split(' ')).unwrap().command
    }

    #[test]
    fn only_the_given_arguments_are_sent() {
        let Command::Events(events) = parse("sprag events --type false --outcome failed,handoff --id a&b") else {
            panic!()
        };
        assert_eq!(
            with_query("events", &events.default.query),
            "events?id=a%26b&limit=100&outcome=failed%2Chandoff&type=false"
        );
        let Command::Resubmit(resubmit) = parse("sprag resubmit e1 --again") else { panic!() };
        assert_eq!(serde_json::to_string(&set_fields(&resubmit.request)).unwrap(), r#"{"again":true}"#);
    }
}
