//! Raises the refusals that depend on the network, in the original run, in its repeat after a conflict and in a replay.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame};
use sprag_core::outcome::kind;
use sprag_http::connect::Place;
use wasmtime_wasi_http::{Error, WasiBody};

use super::{
    address::{Shown, place},
    grant::{Allowed, Wanted},
};
use crate::{
    config::{HandlerConfig, size},
    recording::{HttpRefusal, HttpRequest},
    refusals::{Refusal, Refusals},
};

/// Refuses one request.
pub(super) struct Refuser {
    refusals: Arc<Refusals>,
    to: Place,
    /// Shared with the recording and the memo.
    pub(super) cause: Arc<OnceLock<HttpRefusal>>,
}

impl Refuser {
    pub(super) fn new(refusals: Arc<Refusals>, to: Place) -> Arc<Self> {
        Arc::new(Self { refusals, to, cause: Arc::default() })
    }

    /// Adds the refusal to the run, and returns the handler's error.
    pub(super) fn refuse(&self, cause: HttpRefusal) -> Error {
        let failed = format!("a request to {} failed", Shown(&self.to));
        match self.cause.get_or_init(|| cause) {
            HttpRefusal::Addresses(addresses) => {
                let host = addresses.first().unwrap_or(&self.to.host).clone();
                let name = Wanted(&Place { host, ..self.to.clone() }).to_string();
                let list = addresses.join(", ");
                let text = format!("{failed}: its name resolves to {list}; this address also needs the grant {name:?}");
                self.refusals.add(Refusal { kind: kind::HTTP_DENIED, name, text });
                Error::DestinationIpProhibited
            }
            HttpRefusal::TooLarge { limit, after_decompression, .. } => {
                let stage = if *after_decompression { " after decompression" } else { "" };
                let why = format!("its response has more than {}{stage} (limits.http_bytes)", size(*limit));
                let text = format!("{failed}: {why}; request less data, or raise the limit");
                self.refusals.add(Refusal { kind: kind::HTTP_TOO_MUCH, name: "limits.http_bytes".into(), text });
                // A stream's error reaches the handler only as a text, which is recognised by the name of the limit.
                Error::InternalError(Some(why))
            }
        }
    }

    /// A body that raises the refusal when it is read.
    pub(super) fn refused_body(self: &Arc<Self>, cause: HttpRefusal) -> WasiBody {
        RefusedBody { refuser: Arc::clone(self), cause: Some(cause) }.boxed_unsync()
    }
}

struct RefusedBody {
    refuser: Arc<Refuser>,
    cause: Option<HttpRefusal>,
}

impl Body for RefusedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        Poll::Ready(self.cause.take().map(|cause| Err(self.refuser.refuse(cause))))
    }
}

impl HttpRefusal {
    /// Whether the configuration has since raised the limit, or granted one of the addresses.
    pub fn is_lifted(&self, request: &HttpRequest, config: &HandlerConfig) -> bool {
        match self {
            Self::TooLarge { limit, .. } => config.limits.http_bytes > *limit,
            Self::Addresses(addresses) => {
                // The request has been admitted, so its URL and the grants are valid.
                let to = request.url.parse().ok().and_then(|uri| place(&uri));
                let (Some(to), Ok(allowed)) = (to, Allowed::of(config)) else { return false };
                addresses.iter().any(|address| address.parse().is_ok_and(|address| allowed.leads(&to, address)))
            }
        }
    }
}
