//! Tokens, sign-in links and browser sessions that are valid on every host. Only hashes are stored.

use std::{convert::Infallible, path::Path, sync::Arc, time::Duration};

use sprag_api::{Error, Result};
use sprag_store::shared::SharedState;
use tokio::time::{Instant, timeout};

use super::{
    credentials::{Credentials, KEY},
    file::{self, TokenFileError},
    group::{OwnTokens, Tombstone, merge, tombstone_key},
    local::Tokens,
};
use crate::access::Access;

/// Operators need the console during a database outage, so authentication then uses the last copy.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Applies changes to the shared credentials, or to the host's own if it shares none.
pub struct TokenStore {
    local: Arc<Tokens>,
    state: Option<SharedState>,
    /// When the last successful read began.
    read_at: tokio::sync::Mutex<Option<Instant>>,
}

impl TokenStore {
    pub(crate) fn new(local: Arc<Tokens>, state: Option<SharedState>) -> Self {
        Self { local, state, read_at: tokio::sync::Mutex::default() }
    }

    /// Shares the tokens with a host group. If `imports`, the group gets those of `local` that it has not revoked.
    pub(crate) async fn join(
        local: Arc<Tokens>,
        engine: SharedState,
        group: SharedState,
        imports: bool,
    ) -> Result<Self> {
        let own = OwnTokens::new(engine, &local);
        own.report_revocations(&group).await?;
        let previous = if imports { local.entries() } else { Vec::new() };
        local.copy_from(merge(&group, &previous).await?);
        own.save_copy(&previous, &local.entries()).await?;
        Ok(Self::new(local, Some(group)))
    }

    /// This host's credentials, with its copy of the shared ones.
    pub fn local(&self) -> &Arc<Tokens> {
        &self.local
    }

    /// Updates that copy. Concurrent callers share a query, so unauthenticated requests cannot flood the database.
    pub async fn refresh(&self) -> Result<()> {
        let Some(state) = &self.state else { return Ok(()) };
        let requested_at = Instant::now();
        with_timeout(async {
            let mut read_at = self.read_at.lock().await;
            if read_at.is_none_or(|at| at <= requested_at) {
                let started = Instant::now();
                self.local.copy_from(state.get::<Credentials>(KEY).await?.0.unwrap_or_default());
                *read_at = Some(started);
            }
            Ok(())
        })
        .await
    }

    /// Keeps the copy current without requests, so that a revocation reaches applications and held requests.
    pub(crate) async fn poll(&self) -> Infallible {
        while self.state.is_some() {
            if let Err(error) = self.refresh().await {
                tracing::debug!(%error, "cannot refresh the shared tokens");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Repeats `change` if another host changes the credentials concurrently.
    pub async fn update<T>(&self, change: impl Fn(&Tokens) -> T) -> Result<T> {
        let Some(state) = &self.state else { return Ok(change(&self.local)) };
        loop {
            let (before, version) = state.get::<Credentials>(KEY).await?;
            let before = before.unwrap_or_default();
            let (result, after) = self.local.draft(before.clone(), &change);
            if after == before {
                return Ok(result);
            }
            // Before the removal, so that a starting host finds either the token or its revocation.
            for removed in before.entries.iter().filter(|entry| !after.entries.contains(entry)) {
                state.insert(&tombstone_key(removed), &Tombstone::Revoked, None).await?;
            }
            if state.compare_and_set(KEY, version, &after, None).await? {
                return Ok(result);
            }
        }
    }

    pub async fn ticket(&self, creator: &Access) -> (String, String) {
        with_timeout(self.update(|tokens| tokens.ticket(creator))).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot share a sign-in link; it works only on this host");
            self.local.ticket(creator)
        })
    }

    pub async fn exchange(&self, ticket: &str) -> Result<Option<(String, Access)>> {
        match self.local.exchange(ticket) {
            None => self.update(|tokens| tokens.exchange(ticket)).await,
            session => Ok(session),
        }
    }

    /// Ends the browser session of a sign-in link, on all hosts.
    pub async fn sign_out(&self, link: &str) -> Result<()> {
        if !self.local.sign_out(link) {
            with_timeout(self.update(|tokens| tokens.sign_out(link))).await?;
        }
        Ok(())
    }
}

async fn with_timeout<T>(query: impl Future<Output = Result<T>>) -> Result<T> {
    let result = timeout(TIMEOUT, query).await;
    result.map_err(|_| Error::Unavailable("the database that holds the tokens did not respond in time".to_owned()))?
}

/// The key and value of the shared state that hold the tokens in `file`. `None` if it has none.
pub fn shared_tokens(file: &Path) -> std::result::Result<Option<(&'static str, serde_json::Value)>, TokenFileError> {
    let credentials = Credentials { entries: file::read(file)?, ..Credentials::default() };
    let value = serde_json::to_value(&credentials)?;
    Ok((!credentials.entries.is_empty()).then_some((KEY, value)))
}

/// Copies a token file into a database that has no credentials yet. Merging could bring a revoked token back.
pub(crate) async fn import(state: &SharedState, file: &Path) -> std::result::Result<(), TokenFileError> {
    let is_group_copy = match file::is_group_copy(file) {
        // The upgrade converts only the file of the machine that it runs on.
        Err(TokenFileError::Outdated) if state.get::<Credentials>(KEY).await?.0.is_some() => {
            tracing::warn!("{} is ignored because the database holds the tokens", file.display());
            return Ok(());
        }
        result => result?,
    };
    if is_group_copy {
        tracing::warn!(
            "{} is ignored because it is a host group's copy, which can contain revoked tokens; the engine imports a \
             group's tokens from the group's store, if that is in the configuration",
            file.display()
        );
    } else if let Some((key, credentials)) = shared_tokens(file)? {
        match state.insert(key, &credentials, None).await? {
            None => tracing::info!("imported the tokens in {} into the database", file.display()),
            Some(_) => tracing::warn!("{} is ignored because the database holds the tokens", file.display()),
        }
    }
    Ok(())
}
