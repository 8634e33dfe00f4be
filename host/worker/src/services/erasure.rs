//! Removes erased sessions from the records of all services in a store.

use std::collections::BTreeSet;

use sprag_core::ids::{EndpointName, SessionId};
use sprag_store::{Error, Store};

use super::records::{self, Change, JOBS, JobRecord};

/// Deletes the sessions' late results, and cancels their jobs, so that no host stores another. `endpoints` is empty
/// for all. Call it once the sessions' messages are gone: a job that is recorded later is then never sent.
pub async fn erase_sessions(
    store: &dyn Store,
    sessions: &BTreeSet<SessionId>,
    endpoints: &[EndpointName],
) -> Result<(), Error> {
    let is_selected = |record: &&JobRecord| {
        record.session.as_ref().is_some_and(|session| sessions.contains(session))
            && (endpoints.is_empty() || endpoints.contains(&record.endpoint))
    };
    for mut row in records::scan::<JobRecord>(store, JOBS).await? {
        while let Some(record) = row.value.as_ref().filter(is_selected) {
            let anonymous = record.cancelled().map(|record| JobRecord {
                key: String::new(),
                session: None,
                event_id: None,
                ..record
            });
            let mut change = Change::default();
            change.replace_job(&row, anonymous.as_ref());
            if change.commit(store).await? {
                break;
            }
            row = records::get(store, row.key).await?;
        }
    }
    Ok(())
}
