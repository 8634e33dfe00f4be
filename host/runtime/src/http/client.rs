//! Tells requests of the SDKs, which have no decoders and send [`OPT_IN`], from those of other clients.

use hyper::{
    HeaderMap, Method, Request,
    header::{ACCEPT, ACCEPT_ENCODING, HeaderValue, RANGE},
};
use wasmtime_wasi_http::WasiBody;

/// `true` or `false`. It is addressed to the host, so servers, stubs and recordings never see it.
pub(super) const OPT_IN: &str = "sprag-decompress";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    /// Negotiates and decodes by itself.
    Raw,
    Sdk {
        decompress: bool,
    },
}

impl Client {
    pub(super) fn take_from(request: &mut Request<WasiBody>) -> Self {
        let has_content = request.method() != Method::HEAD;
        let value = request.headers_mut().remove(OPT_IN);
        value.map_or(Self::Raw, |value| Self::Sdk { decompress: has_content && value == "true" })
    }

    pub(super) fn add_default_headers(self, headers: &mut HeaderMap) {
        let Self::Sdk { decompress } = self else { return };
        headers.entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        // A range of compressed data cannot be decoded.
        if decompress && !headers.contains_key(RANGE) {
            headers.entry(ACCEPT_ENCODING).or_insert(HeaderValue::from_static("gzip, deflate, br"));
        }
    }
}
