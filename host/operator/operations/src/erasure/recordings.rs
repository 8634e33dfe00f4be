//! Other sessions' recordings of runs that read or wrote an erased state key.

use sprag_api::Result;
use sprag_replay::Recording;
use sprag_store::{
    Store,
    query::{EventFilter, EventRow, Page},
};

use super::Job;

impl Job<'_> {
    /// The whole recording is erased, because the run may have copied the value into any of its effects.
    pub(super) async fn visit_recordings(&mut self, store: &dyn Store) -> Result<()> {
        let prefixes = self.prefixes();
        let mut page = Page { after: None, limit: 1_000 };
        loop {
            let listing = store.events(&EventFilter::default(), &page).await?;
            for EventRow { endpoint, outcome, has_message, .. } in listing.items {
                if !has_message || self.selection.has_session(outcome.session.as_ref()) {
                    continue;
                }
                let Some(bytes) = store.recording(&endpoint, &outcome.event_id).await? else { continue };
                match Recording::decode(&bytes) {
                    Ok(recording) if has_erased_key(&recording, &prefixes) => {
                        self.report.counts.recordings += 1;
                        if self.erases {
                            store.erase_recordings(&endpoint, &[outcome.event_id]).await?;
                        }
                    }
                    Ok(_) => {}
                    Err(_) => {
                        self.unreadable_recordings.insert((endpoint, outcome.event_id));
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

fn has_erased_key(recording: &Recording, prefixes: &[String]) -> bool {
    let read = recording.reads.iter().map(|(key, _)| key);
    let scanned = recording.scans.iter().flat_map(|scan| {
        let found = scan.entries.iter().map(|(key, _)| key);
        found.chain([&scan.prefix]).chain(&scan.after)
    });
    let written = recording.writes.iter().map(|write| &write.key);
    read.chain(scanned).chain(written).any(|key| prefixes.iter().any(|prefix| key.starts_with(prefix)))
}
