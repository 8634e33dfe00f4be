//! Other sessions' recordings of runs that read or wrote an erased state key.

use std::collections::BTreeSet;

use sprag_api::Result;
use sprag_replay::Recording;
use sprag_store::{
    Store,
    query::{Page, RecordingRow, RecordingScope},
};

use super::Job;

/// A page's recordings are in memory together, and each has up to 1 MiB.
const PAGE_SIZE: u32 = 100;

impl Job<'_> {
    /// The whole recording is erased, because the run may have copied the value into any of its effects.
    pub(super) async fn visit_recordings(&mut self, store: &dyn Store) -> Result<()> {
        let prefixes = self.prefixes();
        let scope = if self.has_requested_state() { RecordingScope::All } else { RecordingScope::CrossSession };
        let mut page = Page { after: None, limit: PAGE_SIZE };
        loop {
            let listing = store.recordings(scope, &page).await?;
            for RecordingRow { endpoint, event_id, session, recording } in listing.items {
                if self.selection.has_session(session.as_ref()) || !self.selection.covers_endpoint(&endpoint) {
                    continue;
                }
                match Recording::decode(&recording) {
                    Ok(recording) if has_erased_key(&recording, &prefixes, &self.requested_keys) => {
                        self.report.counts.recordings += 1;
                        if self.erases {
                            store.erase_recordings(&endpoint, &[event_id]).await?;
                        }
                    }
                    Ok(_) => {}
                    Err(_) => {
                        self.unreadable_recordings.insert((endpoint, event_id));
                    }
                }
            }
            page.after = listing.next;
            if page.after.is_none() {
                return Ok(());
            }
        }
    }
}

fn has_erased_key(recording: &Recording, prefixes: &[String], keys: &BTreeSet<String>) -> bool {
    let read = recording.reads.iter().map(|(key, _)| key);
    let scanned = recording.scans.iter().flat_map(|scan| {
        let found = scan.entries.iter().map(|(key, _)| key);
        found.chain([&scan.prefix]).chain(&scan.after)
    });
    let written = recording.writes.iter().map(|write| &write.key);
    read.chain(scanned)
        .chain(written)
        .any(|key| keys.contains(key) || prefixes.iter().any(|prefix| key.starts_with(prefix)))
}
