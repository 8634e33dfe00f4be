//! Handler versions of a host group: hosts that share a store, but have their own embedded engines.
//!
//! The record is in the shared store. A joining host merges its engine's record into it, and then keeps that record as
//! a copy. It therefore serves the same versions without the store.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use sprag_api::{Result, releases::Component, shared::SharedState};
use sprag_core::ids::HandlerName;
use sprag_store::membership::HostId;

use crate::{
    record::{LiveSource, Release, ReleaseRecord},
    status::StatusBoard,
    steps::{POLL_INTERVAL, StepErrors},
    store::{DAMAGED, ReleaseStore},
};

/// In the engine: the id under which it reserves versions.
const ENGINE_ID: &str = "group-member-id";
/// The delay after a failed copy, because each attempt may read large components.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The revision of each of the engine's releases when it was last merged or copied.
type Revisions = BTreeMap<HandlerName, u64>;

pub struct GroupConfig {
    pub state: SharedState,
    /// False if the engine's record is a copy of another group's, which must not go live in this one.
    pub imports: bool,
}

#[derive(Clone)]
pub(crate) struct GroupMember {
    engine: ReleaseStore,
    shared: ReleaseStore,
    engine_id: String,
}

impl GroupMember {
    /// Merges the releases that have changed outside the group. After an interruption, the next start continues.
    pub(crate) async fn join(engine: SharedState, group: GroupConfig, host: HostId) -> Result<Self> {
        let engine_id = engine.insert(ENGINE_ID, &host.tag(), None).await?.unwrap_or_else(|| host.tag());
        let member = Self {
            engine: ReleaseStore::new(engine, Arc::default()),
            shared: ReleaseStore::new(group.state, Arc::default()),
            engine_id,
        };
        let merged: Revisions =
            member.engine.state().get(&revisions_key(member.shared.state())).await?.0.unwrap_or_default();
        for (name, mut own) in member.engine.read().await? {
            if !group.imports {
                own.versions.retain(|_, version| !version.workflows.is_empty());
                own.source = LiveSource::Folder;
                own.live = None;
                own.trial = None;
                own.is_retired = false;
            }
            if merged.get(&name) != Some(&own.revision) && !own.versions.is_empty() {
                let with_workflows = own.versions.values().filter(|version| !version.workflows.is_empty());
                member.reserve(&name, with_workflows.map(|version| version.digest.clone()).collect()).await?;
                import(&member.engine, &member.shared, &name, own).await?;
            }
        }
        member.save_revisions().await?;
        Ok(member)
    }

    /// Updates the copy after each change that this host applies.
    pub(crate) async fn follow(&self, status: &StatusBoard, errors: &StepErrors) {
        let mut copied = Arc::default();
        loop {
            let record = status.record();
            let result = if record == copied { Ok(()) } else { self.copy(&record).await };
            let delay = if result.is_ok() { POLL_INTERVAL } else { RETRY_DELAY };
            if result.is_ok() {
                copied = record;
            }
            errors.note("copy the group's versions to this host's engine", result);
            tokio::time::sleep(delay).await;
        }
    }

    pub(crate) async fn copy(&self, record: &ReleaseRecord) -> Result<()> {
        let mut stored = self.engine.read().await?;
        for (name, release) in record {
            let old = stored.remove(name).unwrap_or_default();
            copy_release(&self.shared, &self.engine, name, release, &old).await?;
            self.save_revisions().await?;
        }
        Ok(())
    }

    /// Keeps all hosts from purging the versions that this engine's workflows need, also while this host is stopped.
    pub(crate) async fn reserve(&self, name: &HandlerName, digests: BTreeSet<String>) -> Result<()> {
        replace(self.shared.state(), &format!("{}{}", reservations(name), self.engine_id), &digests).await
    }

    /// The digests that any host has reserved.
    pub(crate) async fn reserved(&self, name: &HandlerName) -> Result<Vec<String>> {
        let engines = self.shared.state().list::<Vec<String>>(&reservations(name), None).await?;
        Ok(engines.into_iter().flat_map(|(_, digests)| digests).collect())
    }

    async fn save_revisions(&self) -> Result<()> {
        let record = self.engine.read().await?;
        let revisions: Revisions = record.into_iter().map(|(name, release)| (name, release.revision)).collect();
        replace(self.engine.state(), &revisions_key(self.shared.state()), &revisions).await
    }
}

/// Adds a host group's versions to those of the engine that replaces the group. `was_member`: the group has decided
/// the engine's versions until now.
pub async fn adopt_versions(group: &SharedState, engine: &SharedState, was_member: bool) -> Result<()> {
    let source = ReleaseStore::new(group.clone(), Arc::default());
    let target = ReleaseStore::new(engine.clone(), Arc::default());
    let copied: Revisions = engine.get(&revisions_key(group)).await?.0.unwrap_or_default();
    let stored = target.read().await?;
    for (name, release) in source.read().await? {
        // Merging into an outdated copy would undo a rollback or a retirement that the copy has missed.
        match stored.get(&name).filter(|old| copied.get(&name) == Some(&old.revision)) {
            Some(old) => copy_release(&source, &target, &name, &release, old).await?,
            None if was_member && !copied.contains_key(&name) => catch_up(&source, &target, &name, release).await?,
            None => import(&source, &target, &name, release).await?,
        }
    }
    Ok(())
}

/// Brings a group's handlers up to date with the engine that had replaced the group.
pub async fn return_versions(engine: &SharedState, group: &SharedState) -> Result<()> {
    let source = ReleaseStore::new(engine.clone(), Arc::default());
    let target = ReleaseStore::new(group.clone(), Arc::default());
    let known = target.read().await?;
    for (name, release) in source.read().await? {
        if known.contains_key(&name) {
            catch_up(&source, &target, &name, release).await?;
        }
    }
    // The engine's record is no longer a copy of the group's.
    Ok(engine.delete(&revisions_key(group)).await?)
}

async fn catch_up(source: &ReleaseStore, target: &ReleaseStore, name: &HandlerName, mut newer: Release) -> Result<()> {
    let components = read_components(source, name, &mut newer, &Release::default()).await?;
    let now = target.state().store().now().await?;
    let change = |record: &mut ReleaseRecord| {
        record.entry(name.clone()).or_default().catch_up_with(&newer, now);
        Ok(())
    };
    target.update(&components, change).await
}

fn revisions_key(group: &SharedState) -> String {
    format!("merged-releases/{}", group.namespace())
}

/// Replaces the engine's `old` release. Downloads only the versions that the host would need by itself.
async fn copy_release(
    group: &ReleaseStore,
    engine: &ReleaseStore,
    name: &HandlerName,
    release: &Release,
    old: &Release,
) -> Result<()> {
    let mut copy = release.clone();
    copy.revision = old.revision.max(release.revision);
    let newest = release.versions.keys().next_back();
    copy.versions.retain(|number, version| {
        release.is_essential(*number) || Some(number) == newest || old.number_of(&version.digest).is_some()
    });
    let components = read_components(group, name, &mut copy, old).await?;
    let replace = |record: &mut ReleaseRecord| {
        record.insert(name.clone(), copy.clone());
        Ok(())
    };
    engine.update(&components, replace).await
}

async fn import(source: &ReleaseStore, target: &ReleaseStore, name: &HandlerName, mut own: Release) -> Result<()> {
    tracing::info!(handler = %name, "importing stored versions");
    let components = read_components(source, name, &mut own, &Release::default()).await?;
    let now = target.state().store().now().await?;
    let merge = |record: &mut ReleaseRecord| {
        let release = record.entry(name.clone()).or_default();
        let before = release.clone();
        release.merge(&own, now);
        let is_decided = !before.versions.is_empty() && release.overrides_folder();
        Ok(is_decided && serving(&before) != serving(&own))
    };
    if target.update(&components, merge).await? {
        tracing::warn!(
            handler = %name,
            "the hosts served different versions; see `sprag handlers history {name}`"
        );
    }
    Ok(())
}

fn reservations(name: &HandlerName) -> String {
    format!("reserved-versions/{name}/")
}

/// The digests of the live version and a candidate.
fn serving(release: &Release) -> Vec<&str> {
    release.compared_versions().filter(|_| !release.is_retired).map(|version| version.digest.as_str()).collect()
}

/// Stores a value without expiry, unless it is unchanged. A missing key counts as the default.
async fn replace<T>(state: &SharedState, key: &str, value: &T) -> Result<()>
where
    T: Default + PartialEq + serde::Serialize + serde::de::DeserializeOwned,
{
    loop {
        let (stored, version) = state.get::<T>(key).await?;
        if stored.unwrap_or_default() == *value || state.compare_and_set(key, version, value, None).await? {
            return Ok(());
        }
    }
}

/// Reads the components of the versions that `known` lacks, and removes the damaged ones from `release`.
async fn read_components(
    source: &ReleaseStore,
    name: &HandlerName,
    release: &mut Release,
    known: &Release,
) -> Result<Vec<Component>> {
    let mut components = Vec::new();
    for (number, version) in release.versions.clone() {
        if known.number_of(&version.digest).is_some() {
            continue;
        }
        if let Some(bytes) = source.component(name, &version).await? {
            components.push(Component { name: name.clone(), bytes: bytes.into() });
        } else {
            tracing::warn!(handler = %name, version = number, "cannot copy this version: {DAMAGED}");
            release.versions.remove(&number);
            release.live.take_if(|live| *live == number);
            release.trial.take_if(|trial| trial.version == number);
        }
    }
    Ok(components)
}
