//! Idempotency keys in the database, for a request that is repeated on another host.

use std::time::Duration;

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode},
    response::Response,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sprag_api::{Error, Result};
use sprag_core::{ids::SessionId, run::Version};
use sprag_store::{
    membership::Membership,
    shared::{NAMESPACE, SharedState},
};

use super::{
    entry::{Entry, SavedResponse, capture},
    erase,
};
use crate::hex;

const PREFIX: &str = "request/";
/// Records per read, when all of an hour are searched.
const PAGE: u32 = 500;
/// How long a key stays reserved after its host has failed, unless that host is known to be dead.
const LEASE: Duration = Duration::from_secs(15);
const RETENTION: Duration = Duration::from_secs(3_600);

#[derive(Serialize, Deserialize)]
struct KeyRecord {
    request: [u8; 32],
    /// `None` while the request is in progress.
    response: Option<EncodedResponse>,
    /// The host that runs the request. Release 0.3.0 does not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    host: Option<String>,
}

/// Header values and the body are in base64.
#[derive(Serialize, Deserialize)]
struct EncodedResponse {
    status: u16,
    headers: Vec<(String, String)>,
    body: String,
}

impl EncodedResponse {
    fn encode((status, headers, body): SavedResponse) -> Self {
        let headers = headers.iter().map(|(name, value)| (name.to_string(), STANDARD.encode(value))).collect();
        Self { status: status.as_u16(), headers, body: STANDARD.encode(body) }
    }

    fn decode(self) -> std::result::Result<SavedResponse, Box<dyn std::error::Error>> {
        let mut headers = HeaderMap::new();
        for (name, value) in self.headers {
            headers.append(HeaderName::try_from(name)?, HeaderValue::try_from(STANDARD.decode(value)?)?);
        }
        Ok((StatusCode::from_u16(self.status)?, headers, STANDARD.decode(self.body)?.into()))
    }
}

/// Stores `record`, unless the key has a response or another request is in progress. Returns that record then.
async fn reserve(
    state: &SharedState,
    membership: &Membership,
    key: &str,
    record: &KeyRecord,
) -> Result<Option<KeyRecord>> {
    // Almost every key is new, so it is read only after the write has failed.
    let mut version = Version::default();
    while !state.compare_and_set(key, version, record, Some(LEASE)).await? {
        let (stored, stored_version) = state.get::<KeyRecord>(key).await?;
        let is_abandoned = |stored: &KeyRecord| stored.host.as_ref().is_some_and(|host| membership.is_dead(host));
        if let Some(first) = stored.filter(|stored| !is_abandoned(stored)) {
            return Ok(Some(first));
        }
        version = stored_version;
    }
    Ok(None)
}

pub(super) async fn run_once(
    state: &SharedState,
    membership: &Membership,
    key: String,
    digest: [u8; 32],
    run: impl Future<Output = Response> + Send + 'static,
) -> Result<Response> {
    let key = format!("{PREFIX}{}", hex::encode(&Sha256::digest(key)));
    let mut record = KeyRecord { request: digest, response: None, host: Some(membership.id().to_string()) };
    if let Some(first) = reserve(state, membership, &key, &record).await? {
        let answer = first.response.map(EncodedResponse::decode).transpose();
        let answer = answer.map_err(|error| Error::Unavailable(format!("the saved response is invalid: {error}")))?;
        return Ok(Entry { request: first.request, answer }.respond(digest));
    }
    let mut running = tokio::spawn(run);
    let response = loop {
        if let Ok(result) = tokio::time::timeout(LEASE / 3, &mut running).await {
            break result.map_err(|error| Error::Unavailable(error.to_string()))?;
        }
        if let Err(error) = state.set(&key, &record, LEASE).await {
            tracing::warn!(%error, "cannot renew the reservation of an idempotency key");
        }
    };
    let (response, saved) = capture(response).await;
    record.host = None;
    record.response = saved.map(EncodedResponse::encode);
    let stored = match record.response {
        Some(_) => state.set(&key, &record, RETENTION).await,
        None => state.delete(&key).await,
    };
    if let Err(error) = stored {
        tracing::warn!(%error, "cannot save the result for an idempotency key; a repeated request would run again");
    }
    Ok(response)
}

pub(super) async fn erase(state: &SharedState, sessions: &[SessionId], erases: bool) -> Result<u64> {
    let invalid = |key: &str| Error::Unavailable(format!("the saved response {key:?} in sprag_state is invalid"));
    let mut after: Option<String> = None;
    let mut count = 0;
    loop {
        let mut rows = state.store().state_scan(&NAMESPACE.into(), PREFIX, after.as_deref(), PAGE).await?;
        for (key, row) in &rows {
            let KeyRecord { request, response, .. } = serde_json::from_slice(&row.value).map_err(|_| invalid(key))?;
            let body = STANDARD.decode(response.map(|it| it.body).unwrap_or_default()).map_err(|_| invalid(key))?;
            if erase::names_session(&body, sessions) {
                count += 1;
                if erases {
                    let response = Some(EncodedResponse::encode(erase::replacement()));
                    state.set(key, &KeyRecord { request, response, host: None }, RETENTION).await?;
                }
            }
        }
        if rows.len() < PAGE as usize {
            return Ok(count);
        }
        after = rows.pop().map(|(key, _)| key);
    }
}
