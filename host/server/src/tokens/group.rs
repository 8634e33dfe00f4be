//! Moves tokens between a host group and a host's file or PostgreSQL engine, without reviving a revoked one.
//!
//! A database keeps a tombstone for each revoked token. In a file, a revocation only removes the token from the list.
//! The engine therefore records which tokens came from a group: a missing one has been revoked.

use std::{collections::BTreeSet, fmt::Display, path::Path, sync::Arc};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sprag_api::{Error, Result};
use sprag_store::shared::SharedState;

use super::{
    credentials::{CreatedToken, Credentials, KEY},
    file,
    local::Tokens,
};

/// In the engine: the hashes of the tokens that came from a group.
const COPIED: &str = "host-group-tokens";

/// Keeps a token out of a database. It is permanent, because a host with an old file can start at any time.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Tombstone {
    Revoked,
    /// The group's successor may have revoked the token. If it has not, the token stays valid there.
    Discarded,
}

/// The tokens that a host has apart from a group.
#[derive(Clone)]
pub struct OwnTokens {
    engine: SharedState,
    /// `None` if the tokens are in the engine instead of a file.
    local: Option<Arc<Tokens>>,
}

impl OwnTokens {
    pub fn in_engine(engine: SharedState) -> Self {
        Self { engine, local: None }
    }

    pub(crate) fn new(engine: SharedState, local: &Arc<Tokens>) -> Self {
        Self { engine, local: local.file().is_some().then(|| Arc::clone(local)) }
    }

    /// Revokes in `group` the tokens that came from it, and have since been revoked here.
    pub async fn report_revocations(&self, group: &SharedState) -> Result<()> {
        // Neither a lost file nor an outdated copy revokes anything.
        if self.file().is_some_and(|path| !path.exists()) || self.is_unchanged_copy()? {
            return Ok(());
        }
        let copied = self.copied().await?;
        let revoked = &copied - &hashes(&self.entries().await?);
        revoke(group, |hash| revoked.contains(hash)).await
    }

    /// For the successor of `group`, which has had all of its tokens: revokes those that it no longer has.
    pub async fn return_to(&self, group: &SharedState) -> Result<()> {
        let kept = hashes(&self.entries().await?);
        revoke(group, |hash| !kept.contains(hash)).await
    }

    /// Removes the tokens that `group` has revoked. A former member also loses those that it has discarded.
    pub async fn apply_revocations(&self, group: &SharedState, was_member: bool) -> Result<()> {
        let mut revoked = Vec::new();
        for token in self.entries().await? {
            if tombstone(group, &token).await?.is_some_and(|it| was_member || it == Tombstone::Revoked) {
                revoked.push(token.hash);
            }
        }
        if revoked.is_empty() {
            return Ok(());
        }
        self.update(|entries| entries.retain(|token| !revoked.contains(&token.hash))).await
    }

    /// Adds the tokens of `group`. Call [`Self::report_revocations`] first.
    pub async fn adopt(&self, group: &SharedState) -> Result<()> {
        let mut shared = Vec::new();
        for token in read(group).await? {
            if tombstone(&self.engine, &token).await?.is_none() {
                shared.push(token);
            }
        }
        let add = |entries: &mut Vec<CreatedToken>| {
            let known = hashes(entries);
            entries.extend(shared.iter().filter(|token| !known.contains(&hash_text(token))).cloned());
        };
        self.update(add).await?;
        self.update_copied(|copied| copied | &hashes(&shared)).await
    }

    /// Removes the tokens that came from a group, without revoking them there. Returns their names.
    pub async fn discard_copy(&self) -> Result<Vec<String>> {
        let is_all = self.is_unchanged_copy()? || self.file().is_some_and(|path| !path.exists());
        let copied = self.copied().await?;
        let mut discarded = self.entries().await?;
        discarded.retain(|token| is_all || copied.contains(&hash_text(token)));
        self.update(|entries| entries.retain(|token| !discarded.contains(token))).await?;
        self.update_copied(|copied| if is_all { BTreeSet::new() } else { copied - &hashes(&discarded) }).await?;
        Ok(discarded.into_iter().map(|token| token.line.name).collect())
    }

    /// Replaces the file with a group's tokens. A token leaves the file before the engine's record changes, and enters
    /// it afterwards, so that no crash or error leaves it there unrecorded.
    pub(super) async fn save_copy(&self, previous: &[CreatedToken], current: &[CreatedToken]) -> Result<()> {
        let Some(path) = self.file() else { return Ok(()) };
        let kept = Vec::from_iter(current.iter().filter(|token| previous.contains(token)).cloned());
        file::write_group_copy(path, &kept).map_err(|error| file_error(path, error))?;
        self.update_copied(|_| hashes(current)).await?;
        if kept.len() < current.len() {
            file::write_group_copy(path, current).map_err(|error| file_error(path, error))?;
        }
        Ok(())
    }

    fn file(&self) -> Option<&Path> {
        self.local.as_ref()?.file()
    }

    fn is_unchanged_copy(&self) -> Result<bool> {
        let Some(path) = self.file() else { return Ok(false) };
        file::is_group_copy(path).map_err(|error| file_error(path, error))
    }

    async fn entries(&self) -> Result<Vec<CreatedToken>> {
        match &self.local {
            Some(local) => Ok(local.entries()),
            None => read(&self.engine).await,
        }
    }

    /// Writes even an empty list, so that the engine imports no host's outdated file later.
    async fn update(&self, change: impl Fn(&mut Vec<CreatedToken>)) -> Result<()> {
        if let Some(local) = &self.local {
            return local.update_entries(change).map_err(|error| Error::Unavailable(error.to_string()));
        }
        loop {
            let (credentials, version) = self.engine.get::<Credentials>(KEY).await?;
            let mut credentials = credentials.unwrap_or_default();
            change(&mut credentials.entries);
            if self.engine.compare_and_set(KEY, version, &credentials, None).await? {
                return Ok(());
            }
        }
    }

    async fn copied(&self) -> Result<BTreeSet<String>> {
        Ok(self.engine.get(COPIED).await?.0.unwrap_or_default())
    }

    async fn update_copied(&self, change: impl Fn(&BTreeSet<String>) -> BTreeSet<String>) -> Result<()> {
        loop {
            let (before, version) = self.engine.get::<BTreeSet<String>>(COPIED).await?;
            let before = before.unwrap_or_default();
            let after = change(&before);
            if after == before || self.engine.compare_and_set(COPIED, version, &after, None).await? {
                return Ok(());
            }
        }
    }
}

/// Removes all tokens of a group that cannot learn which of them its successor has revoked. Returns their names.
pub async fn discard_group_tokens(group: &SharedState) -> Result<Vec<String>> {
    remove(group, Tombstone::Discarded, |_| true).await
}

/// Adds the tokens that the group has never had, and returns all credentials.
pub(super) async fn merge(group: &SharedState, own: &[CreatedToken]) -> Result<Credentials> {
    loop {
        let (credentials, version) = group.get::<Credentials>(KEY).await?;
        let mut credentials = credentials.unwrap_or_default();
        let mut added = Vec::new();
        for token in own {
            let is_listed = credentials.entries.iter().any(|entry| entry.hash == token.hash);
            if !is_listed && tombstone(group, token).await?.is_none() {
                credentials.entries.push(token.clone());
                added.push(token.line.name.as_str());
            }
        }
        if added.is_empty() {
            return Ok(credentials);
        }
        if group.compare_and_set(KEY, version, &credentials, None).await? {
            tracing::info!(tokens = added.join(", "), "imported tokens, which are now valid on all hosts");
            return Ok(credentials);
        }
    }
}

pub(super) fn tombstone_key(token: &CreatedToken) -> String {
    format!("revoked-token/{}", hash_text(token))
}

async fn tombstone(state: &SharedState, token: &CreatedToken) -> Result<Option<Tombstone>> {
    Ok(state.get(&tombstone_key(token)).await?.0)
}

async fn revoke(group: &SharedState, selects_hash: impl Fn(&str) -> bool) -> Result<()> {
    let names = remove(group, Tombstone::Revoked, selects_hash).await?;
    if !names.is_empty() {
        tracing::info!(tokens = names.join(", "), "tokens that were revoked outside the host group are revoked in it");
    }
    Ok(())
}

async fn remove(group: &SharedState, tombstone: Tombstone, selects_hash: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    loop {
        let (credentials, version) = group.get::<Credentials>(KEY).await?;
        let mut credentials = credentials.unwrap_or_default();
        let removed = Vec::from_iter(credentials.entries.extract_if(.., |token| selects_hash(&hash_text(token))));
        for token in &removed {
            group.insert(&tombstone_key(token), &tombstone, None).await?;
        }
        if removed.is_empty() || group.compare_and_set(KEY, version, &credentials, None).await? {
            return Ok(removed.into_iter().map(|token| token.line.name).collect());
        }
    }
}

async fn read(state: &SharedState) -> Result<Vec<CreatedToken>> {
    Ok(state.get::<Credentials>(KEY).await?.0.unwrap_or_default().entries)
}

fn hash_text(token: &CreatedToken) -> String {
    HEXLOWER.encode(&token.hash.0)
}

fn hashes(tokens: &[CreatedToken]) -> BTreeSet<String> {
    tokens.iter().map(hash_text).collect()
}

fn file_error(path: &Path, error: impl Display) -> Error {
    Error::Unavailable(format!("{}: {error}", path.display()))
}
