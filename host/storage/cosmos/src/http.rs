//! One request and its answer, over HTTP. Blocking: it runs where that is allowed.

use ureq::{
    Agent,
    http::{self, Uri},
};

use super::options::{OpenError, Options};

/// A page of a thousand records is some hundred kilobytes; this is against being made to hold anything.
const MOST_BYTES: u64 = 16 << 20;

/// As it goes out. No `Debug`: it has a signature in it.
pub(crate) struct Sent {
    pub(crate) method: http::Method,
    pub(crate) uri: Uri,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Option<Vec<u8>>,
}

pub(crate) struct Received {
    pub(crate) status: u16,
    pub(crate) headers: http::HeaderMap,
    pub(crate) body: Vec<u8>,
}

#[derive(Clone)]
pub(crate) struct Http {
    agent: Agent,
}

impl Http {
    pub(crate) fn new(options: &Options) -> Result<Self, OpenError> {
        let builder = match options.account.plain {
            true => sprag_http::plain(options.request_timeout),
            false => sprag_http::secure(options.request_timeout, &options.extra_roots)?,
        };
        // Every request at the same time keeps its connection for the next.
        let builder =
            builder.max_idle_connections(options.concurrency).max_idle_connections_per_host(options.concurrency);
        Ok(Self { agent: builder.build().new_agent() })
    }

    pub(crate) fn run(&self, sent: Sent) -> Result<Received, ureq::Error> {
        let mut built = http::Request::builder().method(sent.method).uri(sent.uri);
        for (name, value) in &sent.headers {
            built = built.header(*name, value);
        }
        let mut response = match sent.body {
            Some(body) => self.agent.run(built.body(body)?)?,
            None => self.agent.run(built.body(())?)?,
        };
        let body = response.body_mut().with_config().limit(MOST_BYTES).read_to_vec()?;
        Ok(Received { status: response.status().as_u16(), headers: response.headers().clone(), body })
    }
}
