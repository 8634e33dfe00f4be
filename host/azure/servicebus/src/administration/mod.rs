//! The administration of a namespace: its queues, topics, subscriptions and rules, over the HTTP API that Azure's SDKs use (Atom XML).
//!
//! Start reading at [`Administration`]. A call goes [`path`] (what it names) → `http` (one request, with its tries) → `atom` (the frame of the
//! answer) → [`entity`] or [`rule`] (what it says); `error` says why not.
//!
//! *Invariants:* an update sends back all that it read, what nobody here knows included; every wait and every
//! number of tries has a bound; no key and no token is in an error, a `Debug` text or a log.

mod atom;
mod config;
mod entity;
mod error;
mod http;
mod path;
mod rule;
mod setting;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use sprag_core::ids::EntityName;
use sprag_messages::xml;

pub use config::Config;
pub use entity::{Entity, MessageCounts, Status};
pub use error::Error;
pub use path::Path;
pub use rule::{DEFAULT as DEFAULT_RULE, Filter, OtherFilter, Rule};
pub use setting::Setting;

use crate::config::BuildError;
use atom::Entry;
use http::{Call, Http};

/// The most entries of a page that the service takes.
const PAGE: usize = 100;

/// A client of a namespace's administration. Cheap to clone.
#[derive(Clone)]
pub struct Administration {
    http: Arc<Http>,
}

impl Administration {
    /// Does not connect: the first call does.
    pub fn new(config: Config) -> Result<Self, BuildError> {
        Ok(Self { http: Arc::new(Http::new(config)?) })
    }

    /// The host of the namespace.
    pub fn host(&self) -> &str {
        &self.http.config.connection.host
    }

    /// The entity, or [`Error::NotFound`]. Queues and topics share their names: [`Entity::path`] says what it is.
    pub async fn get(&self, path: &Path) -> Result<Entity, Error> {
        let what = path.to_string();
        let entry = self.entry(&what, &path.encoded()).await?;
        read_entity(&what, topic_of(path), entry)
    }

    /// The same, with none for one that is not there.
    pub async fn find(&self, path: &Path) -> Result<Option<Entity>, Error> {
        match self.get(path).await {
            Ok(entity) => Ok(Some(entity)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether there is an entity of this name and this kind.
    pub async fn exists(&self, path: &Path) -> Result<bool, Error> {
        Ok(self.find(path).await?.is_some_and(|entity| entity.path.is(path)))
    }

    pub async fn queues(&self) -> Result<Vec<Entity>, Error> {
        let what = "the list of queues";
        let entries = self.list(what, "$Resources/queues").await?;
        entries.into_iter().map(|entry| read_entity(what, None, entry)).collect()
    }

    pub async fn topics(&self) -> Result<Vec<Entity>, Error> {
        let what = "the list of topics";
        let entries = self.list(what, "$Resources/topics").await?;
        entries.into_iter().map(|entry| read_entity(what, None, entry)).collect()
    }

    pub async fn subscriptions(&self, topic: &EntityName) -> Result<Vec<Entity>, Error> {
        let what = format!("the subscriptions of topic {topic}");
        let entries = self.list(&what, &format!("{}/Subscriptions", path::encode(topic.as_str()))).await?;
        entries.into_iter().map(|entry| read_entity(&what, Some(topic), entry)).collect()
    }

    /// Makes an entity; a subscription with this rule in place of the one that lets in everything. A setting that is not named gets the
    /// service's default. [`Error::Conflict`] when it is there.
    pub async fn create(&self, path: &Path, settings: &[Setting], rule: Option<&Rule>) -> Result<Entity, Error> {
        let mut description = entity::new(path, settings, self.host());
        if let Some(rule) = rule.filter(|_| matches!(path, Path::Subscription { .. })) {
            entity::place(&mut description, rule.write(entity::DEFAULT_RULE));
        }
        let mut created = self.put(path, description, false).await;
        if let Err(Error::Refused { detail, .. }) = &mut created
            && detail.to_lowercase().contains("partition")
        {
            detail.push_str(" (Sprag does not support partitioned Premium namespaces)");
        }
        created
    }

    /// Changes these settings and leaves all others as they are at this moment.
    pub async fn update(&self, path: &Path, settings: &[Setting]) -> Result<Entity, Error> {
        let entity = self.get(path).await?;
        if !entity.path.is(path) {
            return Err(Error::NotFound { what: path.to_string(), detail: format!("{} already exists", entity.path) });
        }
        self.put(path, entity.changed(settings, self.host()), true).await
    }

    /// Deletes an entity with all its messages.
    pub async fn delete(&self, path: &Path) -> Result<(), Error> {
        self.http.send(&Call::delete(&path.to_string(), &path.encoded())).await.map(drop)
    }

    pub async fn rules(&self, subscription: &Path) -> Result<Vec<Rule>, Error> {
        let what = format!("the rules of {subscription}");
        let entries = self.list(&what, &format!("{}/Rules", subscription.encoded())).await?;
        entries.iter().map(|entry| read_rule(&what, entry)).collect()
    }

    pub async fn rule(&self, subscription: &Path, name: &str) -> Result<Rule, Error> {
        let what = format!("rule {name} of {subscription}");
        read_rule(&what, &self.entry(&what, &rule_path(subscription, name)).await?)
    }

    /// [`Error::Conflict`] when there is one of that name.
    pub async fn create_rule(&self, subscription: &Path, rule: &Rule) -> Result<(), Error> {
        let what = format!("rule {} of {subscription}", rule.name);
        self.http.send(&Call::put(&what, &rule_path(subscription, &rule.name), rule.describe(), false)).await.map(drop)
    }

    pub async fn update_rule(&self, subscription: &Path, rule: &Rule) -> Result<(), Error> {
        let what = format!("rule {} of {subscription}", rule.name);
        let path = rule_path(subscription, &rule.name);
        let entry = self.entry(&what, &path).await?;
        self.http.send(&Call::put(&what, &path, rule.changed(entry.description), true)).await.map(drop)
    }

    async fn put(&self, path: &Path, description: xml::Element, replaces: bool) -> Result<Entity, Error> {
        let what = path.to_string();
        match self.fetch(Call::put(&what, &path.encoded(), description, replaces)).await? {
            atom::Answer::Entry(entry) => read_entity(&what, topic_of(path), entry),
            atom::Answer::List { .. } => Err(malformed(&what, "expected an entry, got a feed")),
        }
    }

    async fn fetch(&self, call: Call<'_>) -> Result<atom::Answer, Error> {
        atom::read(&self.http.send(&call).await?).map_err(|problem| malformed(call.what, problem))
    }

    async fn entry(&self, what: &str, path: &str) -> Result<Entry, Error> {
        match self.fetch(Call::get(what, path, "")).await? {
            atom::Answer::Entry(entry) => Ok(entry),
            // So the service answers for an entity that is not there.
            atom::Answer::List { .. } => Err(Error::NotFound { what: what.to_owned(), detail: String::new() }),
        }
    }

    /// All pages. What is made or removed meanwhile may be in it or not; nothing is in it twice.
    async fn list(&self, what: &str, path: &str) -> Result<Vec<Entry>, Error> {
        let mut all: Vec<Entry> = Vec::new();
        let mut skip = 0;
        loop {
            let query = format!("&$skip={skip}&$top={PAGE}");
            let atom::Answer::List { entries, more } = self.fetch(Call::get(what, path, &query)).await? else {
                return Err(malformed(what, "expected a feed, got an entry"));
            };
            let count = entries.len();
            skip += count;
            for entry in entries {
                if !all.iter().any(|known| known.title == entry.title) {
                    all.push(entry);
                }
            }
            if count == 0 || (count < PAGE && !more) {
                return Ok(all);
            }
        }
    }
}

fn rule_path(subscription: &Path, name: &str) -> String {
    format!("{}/Rules/{}", subscription.encoded(), path::encode(name))
}

fn topic_of(path: &Path) -> Option<&EntityName> {
    match path {
        Path::Subscription { topic, .. } => Some(topic),
        _ => None,
    }
}

fn read_entity(what: &str, topic: Option<&EntityName>, entry: Entry) -> Result<Entity, Error> {
    Entity::read(&entry.title, topic, entry.description).map_err(|problem| malformed(what, problem))
}

fn read_rule(what: &str, entry: &Entry) -> Result<Rule, Error> {
    Rule::read(&entry.title, &entry.description).map_err(|problem| malformed(what, problem))
}

fn malformed(what: &str, problem: impl Into<String>) -> Error {
    Error::Malformed { what: what.to_owned(), problem: problem.into() }
}
