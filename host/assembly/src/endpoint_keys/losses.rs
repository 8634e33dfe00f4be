//! Finds the data that an endpoint would no longer see with its configured keys.

use sprag_core::{ids::EndpointName, timer};
use sprag_store::Error;
use sprag_worker::EndpointConfig;

use super::{
    keys::{self, AllKeys, InboxKeys, Keys},
    ledger::{self, INBOX, Ledger, STORED},
    stores::{self, Stores},
};
use crate::running_hosts::has_running_hosts;

pub(super) struct Loss {
    /// The entry of `start_without` that accepts it.
    pub name: String,
    pub text: String,
    /// How to keep the data.
    pub remedy: String,
}

/// One configured endpoint, and all that were recorded.
pub(super) struct Comparison<'a> {
    pub stores: &'a Stores<'a>,
    pub ledger: &'a Ledger,
    pub configured: &'a AllKeys,
    pub endpoint: &'a EndpointConfig,
    /// The endpoints are named after the project's directory and its handlers' files.
    pub is_derived: bool,
}

impl Comparison<'_> {
    pub(super) async fn find_losses(&self) -> Result<Vec<Loss>, Error> {
        let name = &self.endpoint.name;
        let (now, before) = (&self.configured[name], self.ledger.known.get(name));
        let mut losses = self.predecessors(now, before).await?;
        let Some(before) = before else { return Ok(losses) };
        losses.extend(self.store(now, before).await?);
        losses.extend(self.timers(now, before).await?);
        if let Some((inbox, old_inbox)) = now.inbox.as_ref().zip(before.inbox.as_ref())
            && self.endpoint.inbox.is_some()
        {
            losses.extend(self.inbox((now, inbox), (before, old_inbox)).await?);
            losses.extend(self.ids(now, inbox, old_inbox).await?);
        }
        Ok(losses)
    }

    /// The other endpoints whose work this one may be meant to continue.
    async fn predecessors(&self, now: &Keys, before: Option<&Keys>) -> Result<Vec<Loss>, Error> {
        let name = &self.endpoint.name;
        let mut losses = Vec::new();
        for (other, keys) in self.ledger.known.iter().filter(|(other, _)| *other != name) {
            let Some(link) = self.link(now, before, other, keys).await? else { continue };
            if !keys.has_offsets && !self.stores.has_data(other, keys).await? {
                continue;
            }
            let source = if now.has_source_of(keys) { "" } else { " (`source` can name another queue)" };
            losses.push(Loss {
                name: format!("endpoint:{other}"),
                text: format!("endpoint {name} {link}, but would start without the state, inbox and timers of {other}"),
                remedy: format!("declare it in sprag.toml as [[endpoint]] with `name = {other:?}`{source}"),
            });
        }
        Ok(losses)
    }

    /// What this endpoint has taken over from `other`, if anything.
    async fn link(
        &self,
        now: &Keys,
        before: Option<&Keys>,
        other: &EndpointName,
        keys: &Keys,
    ) -> Result<Option<String>, Error> {
        if now.has_source_of(keys) && before.is_none_or(|before| !before.has_source_of(now)) {
            return Ok(Some(format!("reads {} in place of endpoint {other}", now.source)));
        }
        let has_moved = |handler: &&String| {
            before.is_none_or(|before| !before.handlers.contains(*handler))
                && self.configured.get(other).is_none_or(|other| !other.handlers.contains(*handler))
        };
        let moved = now.handlers.intersection(&keys.handlers).find(has_moved);
        let moved = moved.map(|handler| format!("runs handler {handler} in place of endpoint {other}"));
        if self.is_derived && moved.is_some() {
            return Ok(moved);
        }
        let was_served = self.ledger.last_start.contains(&self.endpoint.name);
        if self.configured.contains_key(other) || was_served || self.stores.has_data(&self.endpoint.name, now).await? {
            return Ok(None);
        }
        if self.ledger.last_start.contains(other) {
            return Ok(Some(format!("has appeared as endpoint {other} has disappeared")));
        }
        let as_other = EndpointConfig { name: other.clone(), ..self.endpoint.clone() };
        let is_served_elsewhere =
            moved.is_some() && has_running_hosts(&as_other, "a new endpoint has this one's handler").await?;
        Ok(moved.filter(|_| !is_served_elsewhere))
    }

    async fn store(&self, now: &Keys, before: &Keys) -> Result<Option<Loss>, Error> {
        let (name, old) = (&self.endpoint.name, before.store.as_str());
        let has_moved = old != now.store;
        let is_in_engine =
            old == self.stores.config.host.default_store().place() && self.ledger.in_engine.contains(name);
        let is_same = is_in_engine && !has_moved || self.is_marked(&now.store, STORED).await?;
        let is_lost = if is_same || stores::is_volatile(old) {
            false
        } else if has_moved && self.stores.store(old).is_some() {
            let has_own_inbox = before.inbox_store() == old;
            self.stores.has_state(name, old, "").await?
                || has_own_inbox && self.stores.any_record(name, old).await?.is_some()
        } else if stores::is_embedded(old) {
            // Its file is only ever replaced or taken away on purpose.
            false
        } else {
            // A restored backup of an earlier release has data, but no mark.
            has_moved || !self.stores.has_data(name, &Keys { inbox: None, ..now.clone() }).await?
        };
        let change = if has_moved {
            format!("has its state, inbox and timers in the store {old}, but would start without them in {}", now.store)
        } else {
            format!("would start empty, because the store {old} is not the database in which it has last run")
        };
        Ok(is_lost.then(|| Loss {
            name: format!("store:{old}"),
            text: format!("endpoint {name} {change}"),
            remedy: "use the earlier store, or a copy of its database (`sprag move` copies the embedded engine)".into(),
        }))
    }

    /// A timer is a scheduled message in the source, or in a connector's inbound queue.
    async fn timers(&self, now: &Keys, before: &Keys) -> Result<Option<Loss>, Error> {
        let (name, old) = (&self.endpoint.name, &before.source);
        let (queue, _) = before.timer_queue();
        let is_lost =
            !now.keeps_timers_of(before) && self.stores.has_state(name, &now.store, timer::KEY_PREFIX).await?;
        Ok(is_lost.then(|| Loss {
            name: format!("source:{old}"),
            text: format!(
                "endpoint {name} has timers in {queue}, which would never fire, because its source has changed"
            ),
            remedy: format!("keep the source {old} until they have fired, and forward the new queue to it meanwhile"),
        }))
    }

    async fn inbox(
        &self,
        (now, inbox): (&Keys, &InboxKeys),
        (before, old_inbox): (&Keys, &InboxKeys),
    ) -> Result<Option<Loss>, Error> {
        let (name, new, old) = (&self.endpoint.name, now.inbox_store(), before.inbox_store());
        let is_same_store = match (&inbox.store, &old_inbox.store) {
            (None, None) => true,
            (Some(_), Some(_)) if self.stores.store(new).is_some() => self.is_marked(new, INBOX).await?,
            _ => new == old,
        };
        if is_same_store && inbox.table == old_inbox.table || stores::is_volatile(old) {
            return Ok(None);
        }
        let is_readable = new != old
            && self.stores.inbox(old).is_some()
            && keys::inbox_table(self.stores.config, old) == old_inbox.table;
        let is_lost = if is_readable {
            // The new inbox may be shared with NimBus, so other records in it prove nothing.
            match self.stores.any_record(name, old).await? {
                Some(id) => self.endpoint.inbox_at.it.recorded(&[(name.clone(), id)]).await? != [true],
                None => false,
            }
        } else {
            self.stores.any_record(name, new).await?.is_none()
        };
        Ok(is_lost.then(|| Loss {
            name: format!("inbox:{old}"),
            text: format!(
                "the inbox of endpoint {name} is no longer where it was in the store {old}, so duplicates of the \
                 messages recorded there would run again"
            ),
            remedy: "use the inbox's earlier store and table, or copy its records to the new one".into(),
        }))
    }

    /// The records stay, but duplicates would get other ids.
    async fn ids(&self, now: &Keys, inbox: &InboxKeys, old_inbox: &InboxKeys) -> Result<Vec<Loss>, Error> {
        let name = &self.endpoint.name;
        let mut losses = Vec::new();
        if let Some(new) = inbox.ingresses.difference(&old_inbox.ingresses).next() {
            losses.extend(old_inbox.ingresses.difference(&inbox.ingresses).map(|old| Loss {
                name: format!("ingress:{old}"),
                text: format!(
                    "ingress {new} is new and ingress {old} is gone, but endpoint {name} would not recognise a \
                     redelivery of the events that it has recorded for {old}"
                ),
                remedy: format!("give the [[ingress]] `name = {old:?}` again"),
            }));
        }
        losses.extend(old_inbox.id_from.iter().filter(|_| inbox.id_from != old_inbox.id_from).map(|old| Loss {
            name: format!("id_from:{old}"),
            text: format!(
                "endpoint {name} has recorded its messages by {old}, and would not recognise their duplicates"
            ),
            remedy: format!("set `id_from = {old:?}` again"),
        }));
        let has_records = !losses.is_empty() && self.stores.any_record(name, now.inbox_store()).await?.is_some();
        Ok(if has_records { losses } else { Vec::new() })
    }

    async fn is_marked(&self, store: &str, prefix: &str) -> Result<bool, Error> {
        match self.stores.store(store) {
            Some(store) => ledger::is_marked(store, prefix, &self.endpoint.name).await,
            None => Ok(false),
        }
    }
}
