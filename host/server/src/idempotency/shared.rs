//! Idempotency keys in the database, for a request that is repeated on another host.

use std::time::Duration;

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sprag_api::{Error, Result};
use sprag_clock::Backoff;
use sprag_core::{
    ids::SessionId,
    run::{StateWrite, Version},
};
use sprag_store::{
    membership::Membership,
    shared::{NAMESPACE, SharedState},
};

use tokio::time::{Instant, sleep};

use super::{
    entry::{Entry, SavedResponse, capture},
    erase,
};
use crate::problem::{KEY_IN_USE, Problem};

const PREFIX: &str = "request/";
/// Records per read, when all of an hour are searched.
const PAGE: u32 = 500;
/// How long a key stays reserved after its host has failed, unless that host is known to be dead.
const LEASE: Duration = Duration::from_secs(15);
const RETENTION: Duration = Duration::from_secs(3_600);
/// How long a repeat waits for the full response to replace a preliminary one.
const FULL_RESPONSE_WAIT: Duration = Duration::from_secs(1);
const FULL_RESPONSE_POLL: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

#[derive(Serialize, Deserialize)]
struct KeyRecord {
    request: [u8; 32],
    /// `None` while the request is in progress.
    response: Option<EncodedResponse>,
    /// The host that runs the request, or that will replace its preliminary response. Old entries lack it.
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

fn record_key(key: &str) -> String {
    format!("{PREFIX}{}", HEXLOWER.encode(&Sha256::digest(key)[..]))
}

/// A key that has not been reserved, because its handler can commit it together with the request's effect.
///
/// The handler must succeed only by that commit. After a client error, which must have had no effect, the server
/// reserves the key as usual, and returns the saved response or runs the handler again without this.
#[derive(Clone)]
pub struct PendingKey {
    key: String,
    request: [u8; 32],
    host: String,
}

impl PendingKey {
    pub(super) fn new(membership: &Membership, key: &str, request: [u8; 32]) -> Self {
        Self { key: record_key(key), request, host: membership.id().to_string() }
    }

    /// The request's digest.
    pub fn request(&self) -> [u8; 32] {
        self.request
    }

    /// The write for the shared state, where the key must not exist. A repeat gets `preliminary` as its body if this
    /// host fails before it has saved the full response.
    pub fn to_write(&self, preliminary: &impl Serialize) -> serde_json::Result<StateWrite> {
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let response = EncodedResponse::encode((StatusCode::OK, headers, serde_json::to_vec(preliminary)?.into()));
        let record = KeyRecord { request: self.request, response: Some(response), host: Some(self.host.clone()) };
        Ok(StateWrite { key: self.key.clone(), value: Some(serde_json::to_vec(&record)?.into()), ttl: Some(RETENTION) })
    }

    /// The client error of a handler that cannot commit the key.
    pub fn decline() -> Problem {
        Problem::new(KEY_IN_USE, "this Idempotency-Key has to be reserved first")
    }

    /// The client does not wait for this write.
    pub(super) async fn save_later(self, state: &SharedState, response: Response) -> Response {
        let (response, saved) = capture(response).await;
        let Some(saved) = saved else { return response };
        let record = KeyRecord { request: self.request, response: Some(EncodedResponse::encode(saved)), host: None };
        let state = state.clone();
        tokio::spawn(async move {
            if let Err(error) = state.set(&self.key, &record, RETENTION).await {
                tracing::warn!(%error, "cannot save the full response for an idempotency key; a repeat gets less detail");
            }
        });
        response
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
        let (stored, stored_version) = read_settled(state, membership, key, record.request).await?;
        let is_abandoned = |stored: &KeyRecord| {
            stored.response.is_none() && stored.host.as_ref().is_some_and(|host| membership.is_dead(host))
        };
        if let Some(first) = stored.filter(|stored| !is_abandoned(stored)) {
            return Ok(Some(first));
        }
        version = stored_version;
    }
    Ok(None)
}

/// Reads a key's record. For a repeat of `request`, it gives a live host time to replace its preliminary response.
async fn read_settled(
    state: &SharedState,
    membership: &Membership,
    key: &str,
    request: [u8; 32],
) -> Result<(Option<KeyRecord>, Version)> {
    let is_preliminary = |stored: &KeyRecord| {
        let has_live_host = stored.host.as_ref().is_some_and(|host| !membership.is_dead(host));
        stored.request == request && stored.response.is_some() && has_live_host
    };
    let began = Instant::now();
    let mut backoff = FULL_RESPONSE_POLL;
    loop {
        let (stored, version) = state.get::<KeyRecord>(key).await?;
        if !stored.as_ref().is_some_and(is_preliminary) || began.elapsed() >= FULL_RESPONSE_WAIT {
            return Ok((stored, version));
        }
        sleep(backoff.next_delay()).await;
    }
}

pub(super) async fn run_once(
    state: &SharedState,
    membership: &Membership,
    key: &str,
    digest: [u8; 32],
    run: impl Future<Output = Response> + Send + 'static,
) -> Result<Response> {
    let key = record_key(key);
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
