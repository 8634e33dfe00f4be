//! Gets the access tokens of SASL/OAUTHBEARER. Blocks.

use std::{
    collections::BTreeMap,
    error::Error,
    ffi::{CStr, CString},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rdkafka::{bindings as sys, client::OAuthToken};
use serde_json::Value;

use super::ffi;
use crate::options::{ClusterOptions, Sasl};

const TIMEOUT: Duration = Duration::from_secs(5);
/// For a token whose lifetime is not stated. librdkafka asks for the next token after 80% of it.
const ASSUMED_LIFETIME: Duration = Duration::from_secs(60);
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'*');

#[derive(Debug, thiserror::Error)]
pub(super) enum TokenError {
    #[error("OAuth is not configured")]
    NotConfigured,
    #[error(transparent)]
    Secret(Box<dyn Error + Send + Sync>),
    #[error(transparent)]
    Certificates(#[from] sprag_http::Error),
    #[error("cannot reach the token endpoint: {0}")]
    Unreachable(#[source] Box<dyn Error + Send + Sync>),
    #[error("the token endpoint responded with {0}")]
    Refused(String),
    /// Has no source, because the parser's message can quote the token.
    #[error("the token endpoint's response is not JSON")]
    NotJson,
    #[error("the token endpoint sent no `access_token`")]
    NoToken,
}

pub(super) fn fetch_token(options: &ClusterOptions) -> Result<OAuthToken, TokenError> {
    let (token, lifetime) = match &options.sasl {
        Some(Sasl::Token(token)) => (token().map_err(TokenError::Secret)?, ASSUMED_LIFETIME),
        Some(Sasl::ClientCredentials { token_url, client_id, client_secret, scope }) => {
            let secret = client_secret().map_err(TokenError::Secret)?;
            let response = request(options, token_url, (client_id, &secret), scope.as_deref())?;
            let token = response["access_token"].as_str().ok_or(TokenError::NoToken)?;
            // Some providers send the number as a string.
            let seconds = response["expires_in"].as_u64().or_else(|| response["expires_in"].as_str()?.parse().ok());
            (token.to_owned(), seconds.map_or(ASSUMED_LIFETIME, Duration::from_secs))
        }
        _ => return Err(TokenError::NotConfigured),
    };
    Ok(OAuthToken { token, principal_name: "sprag".to_owned(), lifetime_ms: sprag_clock::now().after(lifetime).0 })
}

/// The `rdkafka` crate sets a token only without extensions.
///
/// # Safety
///
/// `client` must be alive.
#[allow(unsafe_code, reason = "calls into librdkafka")]
pub(super) unsafe fn set_token(
    client: *mut sys::rd_kafka_t,
    token: OAuthToken,
    extensions: &BTreeMap<String, String>,
) -> Result<(), Box<dyn Error>> {
    let value = CString::new(token.token)?;
    let principal = CString::new(token.principal_name)?;
    let texts = extensions.iter().flat_map(|(name, value)| [name.as_str(), value.as_str()]);
    let texts = texts.map(CString::new).collect::<Result<Vec<_>, _>>()?;
    let mut pointers = Vec::from_iter(texts.iter().map(|text| text.as_ptr()));
    let mut reason = [0; 256];
    // SAFETY: the call copies its arguments, and ends `reason` with a NUL.
    unsafe {
        let code = sys::rd_kafka_oauthbearer_set_token(
            client,
            value.as_ptr(),
            token.lifetime_ms,
            principal.as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            reason.as_mut_ptr(),
            reason.len(),
        );
        ffi::check(code).map_err(|code| format!("{code}: {}", CStr::from_ptr(reason.as_ptr()).to_string_lossy()).into())
    }
}

/// RFC 6749, sections 4.4 and 2.3.1.
fn request(
    options: &ClusterOptions,
    url: &str,
    (id, secret): (&str, &str),
    scope: Option<&str>,
) -> Result<Value, TokenError> {
    let ca_files = options.tls.as_ref().map_or(&[][..], |tls| &tls.ca_files);
    let agent =
        if url.starts_with("https:") { sprag_http::secure(TIMEOUT, ca_files)? } else { sprag_http::plain(TIMEOUT) };
    let login = format!("{}:{}", utf8_percent_encode(id, ESCAPED), utf8_percent_encode(secret, ESCAPED));
    let form = [("grant_type", "client_credentials")].into_iter().chain(scope.map(|scope| ("scope", scope)));
    let request = agent.build().post(url).header("authorization", format!("Basic {}", BASE64_STANDARD.encode(login)));
    let mut response = request.send_form(form).map_err(|error| TokenError::Unreachable(error.into()))?;
    let status = response.status();
    let body = response.body_mut().read_json::<Value>();
    if !status.is_success() {
        // Only the error code, because a description can quote the request.
        let code = body.ok().and_then(|body| Some(format!(" ({:.40})", body["error"].as_str()?)));
        return Err(TokenError::Refused(format!("{status}{}", code.unwrap_or_default())));
    }
    body.map_err(|_| TokenError::NotJson)
}
