//! Responds to a request from the run's [`Environment`], without a connection.
//!
//! Stubs and recordings hold decoded bodies. A body is encoded here if its `Content-Encoding` says so.

use http_body_util::{BodyExt as _, Full};
use hyper::{
    Method, Request, Response,
    header::{CONTENT_LENGTH, Entry},
};
use wasmtime_wasi_http::{Error, WasiBody};

use super::{
    Answered, Call,
    capture::{request_head, unescape_value},
    coding,
};
use crate::{
    environment::Environment,
    recording::{Data, HttpError, HttpRefusal, HttpRequest, HttpResponse},
};

impl Call {
    pub(super) async fn stub(self, environment: &dyn Environment, request: Request<WasiBody>) -> Answered {
        let limits = &self.shared.config.limits;
        let (head, has_body) = (request_head(&request), request.method() != Method::HEAD);
        let sent = read_body(request.into_body(), limits.memory).await?;
        let (response, refusal) = environment.http_with_refusal(&HttpRequest { body: sent, ..head });
        let HttpResponse { status, headers, body } =
            response.map_err(|error| refusal.clone().map_or(error.into(), |cause| self.refuser.refuse(cause)))?;
        if body.0.len() > limits.http_bytes {
            let limit = limits.http_bytes;
            let cause = HttpRefusal::TooLarge { limit, after_decompression: false, is_partly_read: false };
            return Err(self.refuser.refuse(cause));
        }
        let mut response = Response::builder().status(status);
        for (name, value) in headers {
            response = response.header(name, unescape_value(&value));
        }
        let mut body = body.0;
        if let Some(headers) = response.headers_mut().filter(|_| has_body && refusal.is_none()) {
            // The client reports an unsupported coding, as it does for a server's response.
            if let Some(codings) = coding::applied(headers).ok().filter(|_| !body.is_empty()) {
                body = coding::encode(&codings, body.into()).into();
            }
            // Redaction and encoding change the length of a body.
            if let Entry::Occupied(mut length) = headers.entry(CONTENT_LENGTH) {
                length.insert(body.len().into());
            }
        }
        let body = match refusal {
            Some(cause) => self.refuser.refused_body(cause),
            None => Full::new(body).map_err(Error::from).boxed_unsync(),
        };
        match response.body(body) {
            Ok(response) => Ok((response, Box::new(async { Ok(()) }))),
            Err(error) => Err(self.failed(&format!("invalid stub response: {error}"), Error::HttpProtocolError)),
        }
    }
}

async fn read_body(mut body: WasiBody, limit: usize) -> Result<Data, Error> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if bytes.len() > limit {
            return Err(Error::HttpRequestBodySize(Some(bytes.len() as u64)));
        }
    }
    Ok(Data(bytes.into()))
}

/// Converts in both directions from one table.
macro_rules! convert_errors {
    ($($recorded:ident = $wasi:ident,)*) => {
        impl From<HttpError> for Error {
            fn from(error: HttpError) -> Self {
                match error {
                    HttpError::Dns(rcode) => Self::DnsError { rcode, info_code: None },
                    $(HttpError::$recorded => Self::$wasi,)*
                }
            }
        }

        impl From<&Error> for HttpError {
            fn from(error: &Error) -> Self {
                match error {
                    Error::DnsError { rcode, .. } => Self::Dns(rcode.clone()),
                    $(Error::$wasi => Self::$recorded,)*
                    _ => Self::Terminated,
                }
            }
        }
    };
}

convert_errors! {
    Denied = HttpRequestDenied,
    AddressProhibited = DestinationIpProhibited,
    Unavailable = DestinationUnavailable,
    Refused = ConnectionRefused,
    ConnectTimeout = ConnectionTimeout,
    Certificate = TlsCertificateError,
    Tls = TlsProtocolError,
    Timeout = ConnectionReadTimeout,
    Protocol = HttpProtocolError,
    Terminated = ConnectionTerminated,
}
