//! Writes the audit log.

use sprag_api::{Caller, Result, view::Done};
use sprag_core::ids::EndpointName;
use sprag_store::query::AuditEntry;

use crate::directory::EndpointDirectory;

/// Writes each entry to the store of its endpoint, or of the first endpoint if it names none.
#[derive(Clone)]
pub struct AuditWriter {
    directory: EndpointDirectory,
}

impl AuditWriter {
    pub fn new(directory: EndpointDirectory) -> Self {
        Self { directory }
    }

    /// Logs an action on one item. An action that reveals data calls this first, so that it fails without an entry.
    pub async fn record(
        &self,
        endpoint: Option<&EndpointName>,
        caller: &Caller,
        verb: &str,
        target: String,
    ) -> Result<()> {
        self.write(self.entry(endpoint, caller, verb, target, None, 1)).await
    }

    /// Logs an action that has taken effect. A failure to do so is reported with the result, and does not replace it.
    pub async fn record_done(
        &self,
        endpoint: Option<&EndpointName>,
        caller: &Caller,
        verb: &str,
        target: String,
        reason: Option<String>,
        count: u64,
    ) -> Done {
        let entry = self.entry(endpoint, caller, verb, target.clone(), reason, count);
        let Err(error) = self.write(entry).await else { return Done { count, audit_error: None } };
        tracing::error!(verb, by = %caller.name, %target, %error, "the action succeeded but is not in the audit log");
        Done { count, audit_error: Some(error.to_string()) }
    }

    /// Builds an entry, for an action that commits it with its own write. `reason` defaults to the caller's.
    pub fn entry(
        &self,
        endpoint: Option<&EndpointName>,
        caller: &Caller,
        verb: &str,
        target: String,
        reason: Option<String>,
        count: u64,
    ) -> AuditEntry {
        let at = match endpoint.and_then(|name| self.directory.endpoint(name).ok()) {
            Some(endpoint) => self.directory.now_at(endpoint),
            None => self.directory.now(),
        };
        AuditEntry {
            at,
            by: caller.name.clone(),
            verb: verb.to_owned(),
            endpoint: endpoint.cloned(),
            target,
            reason: reason.or_else(|| caller.reason.clone()),
            count,
        }
    }

    /// A host without endpoints has no audit log, and writes nothing.
    pub async fn write(&self, entry: AuditEntry) -> Result<()> {
        let Some(endpoint) = self.directory.selected(entry.endpoint.as_ref())?.first() else { return Ok(()) };
        Ok(endpoint.records.add_audit(entry).await?)
    }
}
