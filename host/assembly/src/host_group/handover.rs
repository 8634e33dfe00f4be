//! Keeps tokens, versions, schedules and unsent messages intact when a host joins or leaves a group.
//!
//! They have one owner at a time: the group, or its *successor*, which is the engine that has taken over from it.
//! Ownership changes only while the owner's hosts are stopped. Whichever side cannot read the owner's tokens discards
//! its own copy of them, because any of them may have been revoked.

use std::{sync::Arc, time::Duration};

use sprag_api::{Error, Result, shared::SharedState};
use sprag_applications::adopt_cursor;
use sprag_config::{Config, Destination};
use sprag_server::tokens::{OwnTokens, discard_group_tokens};
use sprag_store::membership::TTL;
use tokio::time::{Instant, sleep};

use super::membership::{ENGINE_ID, FormerGroup, HostGroup, SUCCESSOR, former_groups, is_successor, stores};
use crate::{
    databases::OpenedDatabases,
    failure::{Exit, Failure},
    hostfile::random_hex,
};

/// In the engine: the id of the group that owns the tokens which were copied here.
const CURRENT_GROUP: &str = "current-host-group";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Handover {
    engine: SharedState,
    tokens: OwnTokens,
    joined: Option<String>,
    /// The groups whose successor this engine becomes.
    adopted: Vec<FormerGroup>,
}

impl Handover {
    /// Runs at every start. After an interruption, the next start repeats it.
    pub(crate) async fn begin(
        config: &Config,
        engine: SharedState,
        tokens: OwnTokens,
        databases: &OpenedDatabases,
        group: Option<&HostGroup>,
    ) -> std::result::Result<Self, Failure> {
        let mut handover = Self { engine, tokens, joined: group.map(|group| group.id.clone()), adopted: Vec::new() };
        let imports = group.is_none_or(|group| group.imports);
        handover.leave(config, databases, imports).await.map_err(|error| failure("leave", &error))?;
        if let Some(group) = group {
            handover.join(config, databases, group).await.map_err(|error| failure("join", &error))?;
        }
        Ok(handover)
    }

    /// Call this last before the host starts, so that a failed start takes nothing away from a group.
    pub(crate) async fn finish(&self) -> std::result::Result<(), Failure> {
        self.record_owner().await.map_err(|error| failure("join or leave", &error))
    }

    async fn record_owner(&self) -> Result<()> {
        for group in &self.adopted {
            check_stopped(&group.state, &group.store_name).await?;
            let id = random_hex(8);
            let id = self.engine.insert(ENGINE_ID, &id, None).await?.unwrap_or(id);
            group.state.insert(SUCCESSOR, &id, None).await?;
            tracing::info!("took over from the host group in [store.{}]", group.store_name);
        }
        let (current, version) = self.engine.get::<String>(CURRENT_GROUP).await?;
        if current != self.joined {
            match &self.joined {
                Some(id) => self.engine.compare_and_set(CURRENT_GROUP, version, id, None).await?,
                None => self.engine.compare_and_delete(CURRENT_GROUP, version).await?,
            };
        }
        Ok(())
    }

    async fn leave(&mut self, config: &Config, databases: &OpenedDatabases, imports: bool) -> Result<()> {
        let previous = self.engine.get::<String>(CURRENT_GROUP).await?.0.filter(|id| Some(id) != self.joined.as_ref());
        let groups = former_groups(config, databases, previous.as_ref()).await?;
        if previous.as_ref().is_some_and(|id| groups.iter().all(|group| group.id != *id)) {
            tracing::warn!(
                "this host has left a host group that no configured store has, so it lacks the group's schedule \
                 positions and unsent messages. To take over from the group, start once with its [store.NAME]"
            );
            self.discard_copy().await?;
        }
        for group in groups {
            let was_member = previous.as_ref() == Some(&group.id);
            let has_successor = group.state.get::<String>(SUCCESSOR).await?.0.is_some();
            let adopts = imports && !has_successor && (was_member || !group.continues_elsewhere(config).await?);
            if adopts {
                check_stopped(&group.state, &group.store_name).await?;
            }
            if adopts || was_member {
                check_outbox(&group.state).await?;
            }
            self.tokens.report_revocations(&group.state).await?;
            self.tokens.apply_revocations(&group.state, was_member).await?;
            if is_successor(&self.engine, &group.state).await? {
                continue;
            }
            if adopts {
                self.adopt(config, &group, was_member).await?;
                self.adopted.push(group);
                continue;
            }
            if has_successor && self.joined.is_none() {
                tracing::warn!(
                    "another data directory or engine has taken over from the host group in [store.{}], so this host \
                     gets none of its tokens, deployments and schedule positions. If the data directory is not \
                     persistent, keep the endpoint on that store",
                    group.store_name
                );
            }
            if was_member {
                self.discard_copy().await?;
            }
        }
        Ok(())
    }

    async fn adopt(&self, config: &Config, group: &FormerGroup, was_member: bool) -> Result<()> {
        self.tokens.adopt(&group.state).await?;
        for schedule in &config.schedules {
            adopt_cursor(schedule, &group.state, &self.engine).await?;
        }
        sprag_releases::adopt_versions(&group.state, &self.engine, was_member).await
    }

    async fn discard_copy(&self) -> Result<()> {
        let names = self.tokens.discard_copy().await?;
        if !names.is_empty() {
            tracing::warn!(
                tokens = names.join(", "),
                "discarded this host's copy of its former group's tokens, which may have been revoked; use \
                 `sprag token create` for those that `sprag token list` lacks"
            );
        }
        Ok(self.engine.delete(CURRENT_GROUP).await?)
    }

    /// Also needed by a member, because a schedule's cursor moves when its `entity` changes.
    async fn join(&self, config: &Config, databases: &OpenedDatabases, group: &HostGroup) -> Result<()> {
        check_outbox(&self.engine).await?;
        let (successor, version) = group.state.get::<String>(SUCCESSOR).await?;
        if successor.is_some() {
            self.take_back(config, databases, group).await?;
            group.state.compare_and_delete(SUCCESSOR, version).await?;
        }
        for schedule in &config.schedules {
            if matches!(config.destination(&schedule.entity), Ok(Destination::Engine(_))) {
                adopt_cursor(schedule, &group.state, &self.engine).await?;
            } else if group.imports {
                adopt_cursor(schedule, &self.engine, &group.state).await?;
            }
        }
        self.engine.insert(CURRENT_GROUP, &group.id, None).await?;
        Ok(())
    }

    /// Makes a group the owner again. PostgreSQL engines come first, because `sprag move` copies an engine's id.
    async fn take_back(&self, config: &Config, databases: &OpenedDatabases, group: &HostGroup) -> Result<()> {
        for (name, store) in stores(databases) {
            let engine = SharedState::new(Arc::clone(store));
            if is_successor(&engine, &group.state).await? {
                check_stopped(&engine, name).await?;
                check_outbox(&engine).await?;
                for schedule in &config.schedules {
                    adopt_cursor(schedule, &engine, &group.state).await?;
                }
                sprag_releases::return_versions(&engine, &group.state).await?;
                engine.insert(CURRENT_GROUP, &group.id, None).await?;
                return OwnTokens::in_engine(engine).return_to(&group.state).await;
            }
        }
        if is_successor(&self.engine, &group.state).await? {
            sprag_releases::return_versions(&self.engine, &group.state).await?;
            return self.tokens.return_to(&group.state).await;
        }
        // Another host may have taken the group back meanwhile.
        if group.state.get::<String>(SUCCESSOR).await?.0.is_some() {
            let names = discard_group_tokens(&group.state).await?;
            tracing::warn!(
                tokens = names.join(", "),
                "this host cannot read the data directory or engine that took over from its host group. The group's \
                 tokens may have been revoked there, so they are discarded; replace them with `sprag token create`. \
                 Schedules continue from the group's old positions"
            );
        }
        Ok(())
    }
}

/// Hosts on both sides would fire each schedule twice, and miss each other's revocations.
async fn check_stopped(owner: &SharedState, store_name: &str) -> Result<()> {
    // A host that was killed, or could not withdraw its status in time, is listed until that expires.
    let deadline = Instant::now() + TTL + POLL_INTERVAL;
    loop {
        let is_last = Instant::now() >= deadline;
        let hosts = sprag_releases::running_hosts(owner).await?;
        if hosts.is_empty() {
            return Ok(());
        }
        if is_last {
            return Err(Error::Conflict(format!(
                "hosts with the previous configuration still use [store.{store_name}] ({}); stop them first",
                hosts.join(", ")
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// No relay would send the rows that stay behind.
async fn check_outbox(previous: &SharedState) -> Result<()> {
    let sizes = previous.store().outbox_size().await?;
    if sizes.iter().any(|(sender, size)| sender == previous.namespace() && size.waiting + size.poison > 0) {
        let text = "messages of schedules or webhooks are unsent; run the previous configuration until `sprag outbox` \
                    lists no row of `$host`";
        return Err(Error::Conflict(text.to_owned()));
    }
    Ok(())
}

fn failure(change: &str, error: &Error) -> Failure {
    let failure = Failure::new(Exit::TryAgain, format!("cannot {change} the host group: {error}"));
    if matches!(error, Error::Conflict(_)) { failure } else { failure.code("SPR0504") }
}
