//! Puts a token for each address of a connection to the broker's `$cbs` node, and renews it before it expires.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::time::Timestamp;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use tracing::warn;

use super::{
    cache::{LinkCache, uncancellable},
    request::RequestLink,
};
use crate::{
    config::Config,
    connection::{amqp::Connection, rotation::Rotation},
    fault::{Fault, condition},
    token::TokenSource,
};

const CBS: &str = "$cbs";
/// A token is renewed when a fifth of its lifetime is left, or this much if that is less. There is no jitter, because
/// a token source may rely on being called then.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// A failed renewal is retried after half of the token's remaining lifetime, within these bounds.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// How often to check for a rotated key, unused AMQP sessions and a dead connection.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Authorizer {
    connection: Arc<Connection>,
    host: String,
    source: Arc<dyn TokenSource>,
    rotation: Option<Arc<Rotation>>,
    cbs: LinkCache<RequestLink>,
    /// By address.
    grants: Mutex<HashMap<String, Grant>>,
    granted: Notify,
}

/// A token that the broker has accepted.
struct Grant {
    expires_at: Timestamp,
    renew_at: Instant,
}

impl Authorizer {
    pub(super) fn start(connection: Arc<Connection>, config: &Config, rotation: Option<Arc<Rotation>>) -> Arc<Self> {
        let authorizer = Arc::new(Self {
            connection,
            host: config.connection.host.clone(),
            source: config.tokens.clone().unwrap_or_else(|| Arc::new(config.connection.credential.clone())),
            rotation,
            cbs: LinkCache::new(RequestLink::is_open),
            grants: Mutex::default(),
            granted: Notify::new(),
        });
        tokio::spawn(maintain(Arc::downgrade(&authorizer)));
        authorizer
    }

    /// Puts a token for the address, unless an earlier one is still valid.
    pub(super) async fn authorize(self: &Arc<Self>, address: &str) -> Result<(), Fault> {
        if self.grants.lock().get(address).is_some_and(|grant| grant.expires_at > sprag_clock::now()) {
            return Ok(());
        }
        let (authorizer, address) = (Arc::clone(self), address.to_owned());
        uncancellable(async move { authorizer.renew(&address).await }).await
    }

    /// Tries a rotated key first, and falls back to the previous one.
    async fn renew(&self, address: &str) -> Result<(), Fault> {
        let Some(rotation) = &self.rotation else { return self.put_token(address, &*self.source).await };
        let latest = rotation.latest().await;
        if latest == rotation.accepted() {
            return self.put_token(address, &latest).await;
        }
        match self.put_token(address, &latest).await {
            Ok(()) => rotation.accept(latest),
            Err(fault) if fault.is(condition::NOT_FOUND) => return Err(fault),
            Err(fault) => {
                rotation.report(fault.to_string());
                self.put_token(address, &rotation.accepted()).await?;
                // The broker may get the new key later than the file did.
                self.retry_later(address);
            }
        }
        Ok(())
    }

    async fn put_token(&self, address: &str, source: &dyn TokenSource) -> Result<(), Fault> {
        let audience = format!("sb://{}/{address}", self.host);
        let token = source.token(&audience).await?;
        let cbs = self.cbs.get_or_open(CBS, || RequestLink::open(&self.connection, CBS)).await?;
        cbs.put_token(&audience, &token).await?;
        let lifetime = token.expires_at.since(sprag_clock::now());
        let renew_at = Instant::now() + (lifetime - (lifetime / 5).min(RENEWAL_MARGIN));
        self.grants.lock().insert(address.to_owned(), Grant { expires_at: token.expires_at, renew_at });
        self.granted.notify_one();
        Ok(())
    }

    fn retry_later(&self, address: &str) {
        if let Some(grant) = self.grants.lock().get_mut(address) {
            let lifetime = grant.expires_at.since(sprag_clock::now());
            grant.renew_at = Instant::now() + (lifetime / 2).clamp(RETRY_DELAY.0, RETRY_DELAY.1);
        }
    }

    fn due(&self) -> Vec<String> {
        let (grants, now) = (self.grants.lock(), Instant::now());
        grants.iter().filter(|(_, grant)| grant.renew_at <= now).map(|(address, _)| address.clone()).collect()
    }
}

/// Runs until the connection is dead or dropped.
async fn maintain(authorizer: Weak<Authorizer>) {
    let mut credential = None;
    while let Some(authorizer) = authorizer.upgrade().filter(|it| !it.connection.is_dead()) {
        authorizer.connection.end_unused_sessions();
        if let Some(rotation) = &authorizer.rotation {
            let previous = credential.take().unwrap_or_else(|| rotation.accepted());
            if *credential.insert(rotation.latest().await) != previous {
                // Revoking a key can invalidate its tokens before they expire.
                authorizer.grants.lock().values_mut().for_each(|grant| grant.renew_at = Instant::now());
            }
        }
        for address in authorizer.due() {
            match authorizer.renew(&address).await {
                Ok(()) => {}
                // The entity was deleted. Its next use reports that.
                Err(fault) if fault.is(condition::NOT_FOUND) => drop(authorizer.grants.lock().remove(&address)),
                Err(fault) => {
                    warn!(path = address, %fault, "cannot renew a Service Bus token; retrying");
                    authorizer.retry_later(&address);
                }
            }
        }
        let poll_at = Instant::now() + POLL_INTERVAL;
        let wake_at = authorizer.grants.lock().values().map(|grant| grant.renew_at).fold(poll_at, Instant::min);
        let _granted_or_due = timeout_at(wake_at, authorizer.granted.notified()).await;
    }
}
