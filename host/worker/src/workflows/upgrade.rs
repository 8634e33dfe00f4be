//! Finds an endpoint's running workflows of edition 2026, replays them on the rebuilt handlers, and converts them.
//!
//! [`sprag_core::workflow::upgrade`] has the conversion itself. Only one page of records and one workflow's data are in
//! memory at a time.

use std::collections::{BTreeMap, VecDeque};

pub use sprag_core::workflow::upgrade::Verdict;
use sprag_core::{
    effect::StoreWrite,
    format::FormatConfig,
    ids::{EndpointName, EntityName, EventType, SessionId},
    run::{StateWrite, UnitOfWork},
    time::Timestamp,
    workflow::{
        Entry, Replayed, keys,
        upgrade::{Conversion, FAILING_KEYS, OldWorkflow, Original, needs_conversion},
    },
};
use sprag_runtime::RunInput;
use sprag_store::{Error, State, Store, Versioned};

use super::{error::WorkflowError, records::parse, replay::replay_tail, versions::serving_version};
use crate::handlers::Handlers;

const PAGE: u32 = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assessment {
    pub session: SessionId,
    pub event_type: EventType,
    pub verdict: Verdict,
}

/// The workflows of one endpoint that need a conversion.
pub struct OldWorkflows<'a> {
    pub state: &'a dyn State,
    pub endpoint: &'a EndpointName,
    pub formats: &'a FormatConfig,
    /// The builds that will serve after the upgrade.
    pub handlers: &'a dyn Handlers,
}

impl OldWorkflows<'_> {
    /// Reports what [`Self::convert`] would do. It only reads the state, so old hosts may be running.
    pub async fn assess(&self, report: &mut (dyn FnMut(Assessment) + Send)) -> Result<(), WorkflowError> {
        let mut records = Scan::new(self.state, self.endpoint, keys::RECORDS);
        while let Some((key, record)) = records.next_old().await? {
            if let Some(conversion) = self.prepare_latest(&key, record).await? {
                report(assessment_of(&conversion));
            }
        }
        Ok(())
    }

    /// Converts each workflow in a transaction of its own, and holds those that do not continue. No host may be
    /// running. After an interruption, another call converts the rest.
    ///
    /// `source` is the endpoint's queue or subscription. Without it, a held workflow fails only at its next wake.
    pub async fn convert(
        &self,
        store: &dyn Store,
        source: Option<&EntityName>,
        now: Timestamp,
        report: &mut (dyn FnMut(Assessment) + Send),
    ) -> Result<(), WorkflowError> {
        let mut records = Scan::new(self.state, self.endpoint, keys::RECORDS);
        while let Some((key, record)) = records.next_old().await? {
            let old = decode(&key, &record)?;
            let mut answers = BTreeMap::new();
            let prefix = old.answer_prefix();
            let mut stored_answers = Scan::new(self.state, self.endpoint, &prefix);
            while let Some((key, answer)) = stored_answers.next().await? {
                answers.insert(parse(&key, &key.as_bytes()[prefix.len()..])?, answer.value);
            }
            let journal = self.read_journal(&old).await?;
            let conversion = self.prepare(old, journal).await?;
            let assessment = assessment_of(&conversion);
            let unit = conversion.finish(Original { key, version: record.version, answers }, source, now);
            store.write(self.endpoint, StoreWrite { unit, ..StoreWrite::default() }).await?;
            report(assessment);
        }
        Ok(self.delete_failing_keys(store).await?)
    }

    /// A running host can restart or end the workflow while its journal is read. `None` if it has ended.
    async fn prepare_latest(&self, key: &str, mut record: Versioned) -> Result<Option<Conversion>, WorkflowError> {
        loop {
            let old = decode(key, &record)?;
            let journal = self.read_journal(&old).await?;
            if journal.damage.is_some() {
                match self.state.state_get(self.endpoint, key).await? {
                    Some(latest) if latest.version == record.version => {}
                    Some(latest) if needs_conversion(&latest.value) => {
                        record = latest;
                        continue;
                    }
                    _ => return Ok(None),
                }
            }
            return self.prepare(old, journal).await.map(Some);
        }
    }

    async fn read_journal(&self, old: &OldWorkflow) -> Result<JournalParts, Error> {
        let mut journal = JournalParts::default();
        for key in old.journal_keys() {
            let part = self.state.state_get(self.endpoint, &key).await?;
            let entries = part.and_then(|part| serde_json::from_slice(&part.value).ok());
            if entries.is_none() {
                journal.damage = Some(format!("the part {key} of its journal is missing or unreadable"));
            }
            journal.parts.push(entries.unwrap_or_default());
        }
        Ok(journal)
    }

    async fn prepare(&self, old: OldWorkflow, journal: JournalParts) -> Result<Conversion, WorkflowError> {
        let mut conversion = Conversion::new(old, journal.parts);
        let replayed = match journal.damage {
            Some(damage) => Err(damage),
            None => self.replay(&conversion).await?,
        };
        conversion.apply_replay(replayed);
        Ok(conversion)
    }

    /// The inner error is the reason why no rebuilt handler fits.
    async fn replay(&self, conversion: &Conversion) -> Result<Result<Replayed, String>, WorkflowError> {
        let serving = serving_version(self.handlers, self.endpoint, conversion.workflow());
        let Some((function, version)) = serving.and_then(|(it, version)| Some((it.workflow_function()?, version)))
        else {
            return Ok(Err(format!(
                "no handler of its endpoint has the workflow {}",
                conversion.workflow().event_type
            )));
        };
        let workflow = conversion.for_replay();
        let session = Some(workflow.session.clone());
        let delivery = RunInput { endpoint: self.endpoint.clone(), session, ..RunInput::default() };
        Ok(match replay_tail(self.formats, &workflow, function, &delivery).await {
            Ok(Ok((history, unrecorded))) => Ok(Replayed { version, history, unrecorded }),
            Ok(Err(mismatch)) => Err(mismatch.to_string()),
            // One function's error must not keep the store from being upgraded.
            Err(error @ (WorkflowError::Function(_) | WorkflowError::ReplayLimit(_) | WorkflowError::Message(_))) => {
                Err(format!("its replay has failed: {error}"))
            }
            Err(error) => return Err(error),
        })
    }

    async fn delete_failing_keys(&self, store: &dyn Store) -> Result<(), Error> {
        loop {
            let page = self.state.state_scan(self.endpoint, FAILING_KEYS, None, PAGE).await?;
            if page.is_empty() {
                return Ok(());
            }
            let writes = page.into_iter().map(|(key, _)| StateWrite { key, value: None, ttl: None }).collect();
            let unit = UnitOfWork { writes, ..UnitOfWork::default() };
            store.write(self.endpoint, StoreWrite { unit, ..StoreWrite::default() }).await?;
        }
    }
}

#[derive(Default)]
struct JournalParts {
    parts: Vec<Vec<Entry>>,
    /// One workflow's damage must not keep the store from being upgraded.
    damage: Option<String>,
}

fn decode(key: &str, record: &Versioned) -> Result<OldWorkflow, WorkflowError> {
    OldWorkflow::decode(&record.value).map_err(|source| WorkflowError::Unreadable { key: key.to_owned(), source })
}

fn assessment_of(conversion: &Conversion) -> Assessment {
    let workflow = conversion.workflow();
    Assessment {
        session: workflow.session.clone(),
        event_type: workflow.event_type.clone(),
        verdict: conversion.verdict(),
    }
}

/// Reads the keys with a prefix in order, a page at a time.
struct Scan<'a> {
    state: &'a dyn State,
    endpoint: &'a EndpointName,
    prefix: &'a str,
    last_key: Option<String>,
    unread: VecDeque<(String, Versioned)>,
}

impl<'a> Scan<'a> {
    fn new(state: &'a dyn State, endpoint: &'a EndpointName, prefix: &'a str) -> Self {
        Self { state, endpoint, prefix, last_key: None, unread: VecDeque::new() }
    }

    async fn next(&mut self) -> Result<Option<(String, Versioned)>, Error> {
        if self.unread.is_empty() {
            self.unread =
                self.state.state_scan(self.endpoint, self.prefix, self.last_key.as_deref(), PAGE).await?.into();
        }
        let Some((key, value)) = self.unread.pop_front() else { return Ok(None) };
        self.last_key = Some(key.clone());
        Ok(Some((key, value)))
    }

    async fn next_old(&mut self) -> Result<Option<(String, Versioned)>, Error> {
        while let Some((key, record)) = self.next().await? {
            if needs_conversion(&record.value) {
                return Ok(Some((key, record)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sprag_core::workflow::Workflow;
    use sprag_runtime::Registry;
    use sprag_store::{Records as _, memory::MemoryStore};

    use super::*;
    use crate::handlers::Registered;

    /// It has opened one sleep, which is in the first part of its journal.
    fn old_workflow(session: &SessionId) -> Vec<StateWrite> {
        let wait = json!({ "sleep": { "until": 9 } });
        let sleep = json!({ "name": "sleep", "opened_at": 1, "is_cancelled": false, "wait": wait });
        let journal = json!({
            "parts": 1, "tail": [], "tail_bytes": 0, "entries": 1, "bytes": 0, "operations": 1, "is_behind": false,
        });
        let record = json!({
            "event_type": "Order", "session": session, "secret": "secret", "ids": 1, "phase": "running",
            "version": { "handler": "orders", "digest": "old", "receives": [] },
            "started_at": 1, "clock": 1, "operations": { "0": sleep }, "signals": {}, "hops": 0, "journal": journal,
        });
        let slot = keys::slot(&"Order".into());
        let data = keys::data_of(session) + &slot;
        let values = [
            (keys::record(session, &slot), record),
            (format!("{data}/journal/000000"), json!([{ "opened": { "id": 0, "name": "sleep" } }])),
            (format!("{data}/answer/0"), json!({ "reply": null })),
            (format!("{FAILING_KEYS}{session}/{slot}"), json!(null)),
        ];
        values.map(|(key, value)| StateWrite { key, value: Some(value.to_string().into()), ttl: None }).into()
    }

    #[test]
    fn every_page_of_workflows_is_converted_once_even_if_one_is_damaged() {
        sprag_clock::simulate(1, async {
            let store = MemoryStore::new();
            let endpoint = EndpointName::from("orders");
            let count = PAGE as usize * 2 + 1;
            for number in 0..count {
                let mut writes = old_workflow(&format!("s{number:03}").into());
                writes.retain(|write| number > 0 || !write.key.contains("/journal/"));
                let unit = UnitOfWork { writes, ..UnitOfWork::default() };
                store.write(&endpoint, StoreWrite { unit, ..StoreWrite::default() }).await.unwrap();
            }
            let handlers = Registered(Registry::new(Default::default()));
            let formats = FormatConfig::default();
            let old = OldWorkflows { state: &store, endpoint: &endpoint, formats: &formats, handlers: &handlers };
            let read_all = async || store.state_scan(&endpoint, "", None, u32::MAX).await.unwrap();

            let original = read_all().await;
            let mut assessed = Vec::new();
            old.assess(&mut |assessment| assessed.push(assessment)).await.unwrap();
            assert_eq!(read_all().await, original);
            assert_eq!(assessed.len(), count);
            assert!(matches!(&assessed[0].verdict, Verdict::DoesNotFit(reason) if reason.contains("missing")));
            assert!(matches!(&assessed[1].verdict, Verdict::DoesNotFit(reason) if reason.contains("no handler")));

            let mut converted = Vec::new();
            old.convert(&store, None, Timestamp(2), &mut |assessment| converted.push(assessment)).await.unwrap();
            assert_eq!(converted, assessed);
            let stored = read_all().await;
            assert_eq!(stored.len(), count * 3 - 1);
            for (key, Versioned { value, .. }) in &stored {
                if key.starts_with(keys::RECORDS) {
                    assert_eq!(Vec::from_iter(Workflow::decode(value).unwrap().operations.into_keys()), [1]);
                } else if !key.ends_with("/answer/1") {
                    assert_eq!(value, r#"[{"opened":{"id":1,"name":"sleep"}}]"#, "{key}");
                }
            }

            old.convert(&store, None, Timestamp(3), &mut |again| panic!("{again:?}")).await.unwrap();
            assert_eq!(read_all().await, stored);
        });
    }
}
